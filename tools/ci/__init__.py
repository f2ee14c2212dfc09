"""The slow test suites, and their rotation over the runs of CI."""
