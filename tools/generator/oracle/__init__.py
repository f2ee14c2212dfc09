"""The transparency oracle: compares the outside world with one run without failures."""
