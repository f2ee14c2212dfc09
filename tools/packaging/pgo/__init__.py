"""Profile-guided optimisation of the release binary."""
