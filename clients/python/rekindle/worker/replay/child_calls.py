"""Tracks a role's running child sessions, and tells the agent of those whose callers have stopped waiting."""

from __future__ import annotations

from ..transport.introspection import Answer
from ..transport.link import Link


class ChildCalls:
    """The children that have not ended and are not detached, by the request for their end."""

    __slots__ = ("_link", "_timers", "awaited", "cancelled", "protected")

    def __init__(self, link: Link, timers: dict[int, Answer]) -> None:
        self._link = link
        self._timers = timers
        self.awaited: dict[int, str] = {}
        self.cancelled: set[int] = set()
        self.protected: set[int] = set()

    def unprotected(self) -> list[Answer]:
        """The ends of the children that a stop cancels."""
        return [self._timers[it] for it in self.awaited if it in self._timers and it not in self.protected]

    def abandon(self, request: int, key: str, grace_ms: int | None) -> None:
        """With `grace_ms`, this cancels the child. The role then saves no checkpoint and does not end before the child has."""
        self.awaited.pop(request, None)
        self._link.note_abandoned(request, key, 0, grace_ms, request)
        if grace_ms is not None and request in self._timers:
            self._timers[request] = Answer()
            self.cancelled.add(request)

    def note_end(self, request: int) -> None:
        """Notes a `child` frame."""
        self.awaited.pop(request, None)
        self.cancelled.discard(request)
        self.protected.discard(request)

    def clear(self) -> None:
        """The agent no longer answers."""
        self.awaited.clear()
        self.cancelled.clear()
