"""Delays the steps that a role's tasks request, until it is known that no failed task is about to crash the role.

A task that raises skips its next calls, so a sibling's call may get the key of one of them. A replay in which the
exception does not recur would give the sibling's outcome to the wrong call.

They also wait until a cancelled task has unwound. The agent must learn of its abandoned calls first.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable, Sequence

from ...codecs.envelope import Part

_PROPAGATION_ITERATIONS = 20
"""The iterations of the event loop that an exception gets to reach the role's function."""
REJOIN = '{"type":"rejoin"'


class Holdback:
    """The delayed requests of an instance, and the frames behind them."""

    def __init__(self, write: Callable[[str, Sequence[Part]], None]) -> None:
        self.frames: deque[tuple[int | None, str, Sequence[Part]]] = deque()
        self.amendments: dict[int, Callable[[str], str]] = {}
        """By request: rewrites a header that was made before the failure of a task was known."""
        self._write = write
        self._loop = asyncio.get_running_loop()
        self._remaining = 0
        self._has_failure = False
        self.follows_failure = False
        """The exception of a task is on its way through the role."""
        self._last_before_cancellation: int | None = None

    def add(self, request: int | None, header: str, parts: Sequence[Part]) -> None:
        """Queues a frame. The done callback of a task that has already failed runs before a request is released."""
        self.frames.append((request, header, [bytes(part) for part in parts]))
        if request is not None:
            self._loop.call_soon(self._release, request)

    def note_failure(self) -> None:
        """Notes that a task has raised."""
        self._has_failure = self.follows_failure = True
        self._wait()

    def note_cancellation(self, last_request: int) -> None:
        """Notes that a task was cancelled."""
        if self._last_before_cancellation is None:
            self._last_before_cancellation = last_request
        self._wait()

    def add_abandonment(self, request: int, header: str) -> None:
        """Queues the frame that abandons `request`, ahead of the requests that have followed the cancellation."""
        place = len(self.frames)
        if self._last_before_cancellation is not None:
            last = max(request, self._last_before_cancellation)
            for at, (other, text, _) in zip(range(place - 1, -1, -1), reversed(self.frames), strict=True):
                if text.startswith(REJOIN) or (other and other <= last):
                    break
                place = at if other else place
        self.frames.insert(place, (0, header, ()))
        self._loop.call_soon(self._release, 0)

    def _wait(self) -> None:
        if not self._remaining:
            self._loop.call_soon(self._count_down)
        self._remaining = _PROPAGATION_ITERATIONS

    def withdraw(self) -> list[int]:
        """Drops the requests that were made after a task had raised, and returns their numbers."""
        if not self._remaining:
            return []
        dropped = [request for request, *_ in self.frames if request is not None]
        self.frames = deque(frame for frame in self.frames if frame[0] is None)
        self.flush()
        return dropped

    def flush(self) -> None:
        """Sends all frames."""
        amendments, self.amendments = self.amendments, {}
        while self.frames:
            request, header, parts = self.frames.popleft()
            amend = amendments.get(request or 0) if self._has_failure else None
            self._write(header if amend is None else amend(header), parts)

    def _release(self, request: int) -> None:
        if not self._remaining:
            self.amendments.pop(request, None)
        while self.frames and not self._remaining and (self.frames[0][0] or 0) <= request:
            self._write(*self.frames.popleft()[1:])

    def _count_down(self) -> None:
        self._remaining -= 1
        if self._remaining:
            self._loop.call_soon(self._count_down)
        else:
            self._last_before_cancellation, self.follows_failure = None, False
            self.flush()
