"""Inspects a step's arguments: digests them for replays, previews them for the timeline, and detects the step's changes
to them.

The signature (`digests.py`) and the watch for changes (`mutations.py`) are separate passes: a replay signs each request
but makes no attempt, and each attempt needs its own watch.
"""
