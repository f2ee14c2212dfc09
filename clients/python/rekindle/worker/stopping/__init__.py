"""Holds the code for calls and tasks that end early: at a session's stop, a caller's cancellation, a timeout or the end of the worker."""
