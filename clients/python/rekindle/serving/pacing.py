"""Keeps lease renewals from queueing behind data, in the socket's buffers or in those of a proxy."""

from __future__ import annotations

import time
from collections import deque

from ..worker.transport.connection import PREFIX

PART_BYTES = 64 << 10
_PART = b'{"type":"part"}'
_MIN_WINDOW_BYTES = 2 * PART_BYTES
_WINDOW_SECONDS = 0.5


class Pacer:
    """Limits the bytes in transit to those that the agent has lately confirmed. The answer to a renewal confirms all before it."""

    def __init__(self) -> None:
        self._queue: deque[tuple[bytes, memoryview]] = deque()
        self._sent = 0
        self._marked = 0
        self._limit = _MIN_WINDOW_BYTES
        self._confirmations: deque[tuple[float, int]] = deque()
        self._confirmed_earlier = 0

    @property
    def has_queue(self) -> bool:
        """Whether frames or parts wait."""
        return bool(self._queue)

    @property
    def needs_renewal(self) -> bool:
        """Whether enough was sent to ask for a confirmation."""
        return self._sent - self._marked >= PART_BYTES

    def admit(self, length: int) -> bool:
        """Counts a frame if it may bypass the queue, and no renewal has to follow it."""
        if self._queue or self._sent >= self._limit or self._sent + length - self._marked >= PART_BYTES:
            return False
        self._sent += length
        return True

    def add(self, instance: int, head: bytes, body: bytes) -> None:
        """Queues a frame, with a large body in parts."""
        rest = memoryview(body)
        while instance and len(rest) > PART_BYTES:
            self._queue.append((PREFIX.pack(0, len(_PART), PART_BYTES) + _PART, rest[:PART_BYTES]))
            rest = rest[PART_BYTES:]
        self._queue.append((PREFIX.pack(instance, len(head), len(rest)) + head, rest))

    def take(self) -> bytes:
        """Returns the next frame if it may be sent."""
        if not self._queue or self._sent >= self._limit:
            return b""
        frame = b"".join(self._queue.popleft())
        self._sent += len(frame)
        return frame

    def mark(self) -> int:
        """Returns the position that a renewal which is sent now confirms."""
        self._marked = self._sent
        return self._marked

    def confirm(self, position: int) -> None:
        """Applies the answer to a renewal."""
        self._confirmations.append((now := time.monotonic(), position))
        while self._confirmations[0][0] < now - _WINDOW_SECONDS:
            self._confirmed_earlier = self._confirmations.popleft()[1]
        self._limit = position + max(_MIN_WINDOW_BYTES, position - self._confirmed_earlier)
