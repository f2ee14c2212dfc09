"""Repeats what a role reads from the clocks and random generators of the standard library."""
