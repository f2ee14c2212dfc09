"""Holds the worker's lowest layer: the frames to and from the agent, shared memory, leases, and helpers for the event loop."""

from typing import Any

Header = dict[str, Any]
