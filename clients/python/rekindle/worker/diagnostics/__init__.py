"""Holds the worker's logging, its warnings about mistakes and its debugger support. Nothing here changes what a session records."""
