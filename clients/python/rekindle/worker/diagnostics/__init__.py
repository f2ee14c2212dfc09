"""Logs, warnings and debugging. Nothing here changes what a session records."""
