"""Runs random programs on a real cluster, and checks them against a model."""
