"""Frames to and from the agent, and the event loop that carries them."""

from typing import Any

Header = dict[str, Any]
