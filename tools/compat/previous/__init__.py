"""Runs the SDK tests of the previous release against a build."""
