"""Tracks when another worker may take over an attempt, and keeps its stream and outcome to send them again after a reconnection."""

from __future__ import annotations

import math
from collections import deque
from collections.abc import Callable, Sequence

from ...codecs.envelope import Part
from ...errors import Aborted
from . import Header
from .lease import Fence, Lease
from .loops import Interrupted

Send = Callable[[str, Sequence[Part]], None]
_Frame = tuple[str, bytes]

_MAX_STREAM_BYTES = 8 << 20


def unfinished(request: int, has_started: bool) -> str:
    """The frame for an attempt that has no outcome, and whose code does not run."""
    return f'{{"type":"unfinished","request":{request},"started":{"true" if has_started else "false"}}}'


class _Stream:
    """The latest `stream` frames of an attempt."""

    def __init__(self) -> None:
        self.frames: deque[_Frame] = deque()
        self.size_bytes = 0
        self.skipped = 0

    def add(self, header: str, body: bytes) -> None:
        self.frames.append((header, body))
        self.size_bytes += len(header) + len(body)
        self.trim(_MAX_STREAM_BYTES)

    def trim(self, limit_bytes: int) -> None:
        while self.size_bytes > limit_bytes:
            header, body = self.frames.popleft()
            self.size_bytes -= len(header) + len(body)
            self.skipped += 1


class Grant(Fence):
    """Keeps what its attempt has sent, for the agent that reclaims it. Only the methods of `Fence` are for other threads."""

    def __init__(self, run: Header, lease: Lease, send: Send) -> None:
        Fence.__init__(self, lease.loop)
        self.request: int = run["request"]
        self.role = ("", "")
        """The session and the role whose attempt it is."""
        self.lease = lease
        """Of the connection that owns the attempt."""
        self._send = send
        self.is_answered = False
        """An agent has taken the outcome, or has no use for one."""
        self.was_noticed = False
        """The code has learned that the grant has ended, so what it returns may be incomplete."""
        self.is_released = False
        """The code has ended."""
        self.on_outcome: Callable[[], object] | None = None
        self._takeover: float = run.get("takeover_ms", math.inf) / 1000
        self._leases = [lease]
        self._has_cancelled_task = False
        self._is_repeating = False
        self._stream: _Stream | None = None
        self._outcome: _Frame | None = None
        lease.grants.add(self)

    @property
    def deadline(self) -> float:
        """Shortly before another worker may take over."""
        contact = -math.inf
        for lease in self._leases:
            contact = max(contact, lease.contact - lease.margin)
        return contact + self._takeover

    @property
    def is_open(self) -> bool:
        """Whether the attempt has not ended. One that has timed out ends before its code does."""
        return self._outcome is None

    @property
    def kept_bytes(self) -> int:
        """The size of the stream items and the outcome."""
        return (self._stream.size_bytes if self._stream else 0) + (len(self._outcome[1]) if self._outcome else 0)

    def end(self) -> None:
        """Cancels the attempt. A thread runs on."""
        self._has_cancelled_task |= bool(self._tasks)
        super().end()

    def note_abort(self) -> None:
        """The agent has no use for a later outcome. One that it already has may not be durable."""
        self.is_answered |= self.is_open

    def has_caused(self, error: BaseException) -> bool:
        """Whether a failure is the reaction to the end of the grant."""
        return self._has_cancelled_task or isinstance(error, (Aborted, Interrupted))

    def stream(self, header: str, parts: Sequence[Part]) -> None:
        """Sends a `stream` frame."""
        body = b"".join(parts)
        self._stream = self._stream or _Stream()
        self._stream.add(header, body)
        self._send(header, (body,))

    def send(self, header: str) -> None:
        """Sends a frame that is not kept."""
        self._send(header, ())

    def note_repeat(self) -> None:
        """Reports that the step's function runs although an earlier attempt is in doubt."""
        self._is_repeating = True
        self._send(f'{{"type":"repeating","request":{self.request}}}', ())

    def conclude(self, header: str, parts: Sequence[Part] = ()) -> None:
        """Sends the attempt's last frame."""
        self._outcome = (header, b"".join(parts))
        self._send(header, self._outcome[1:])
        notify, self.on_outcome = self.on_outcome, None
        if notify is not None:
            notify()

    def release(self) -> None:
        """Notes that the code has ended. Without an outcome by now, the attempt was interrupted."""
        self.is_released = True
        if self._outcome is None:
            self.conclude(unfinished(self.request, self.has_started))
        for lease in self._leases:
            lease.grants.discard(self)

    def reclaim(self, lease: Lease, send: Send, streamed: int) -> None:
        """Moves to another connection, and repeats all but the first `streamed` items there."""
        self.lease, self._send, self.is_answered = lease, send, False
        self._leases = [*self._leases, lease]
        if not self.is_released:
            lease.grants.add(self)
        if self._threads and not self.was_noticed:
            self.has_ended = False
        if self._is_repeating:
            self.note_repeat()
        stream = self._stream or _Stream()
        if streamed < stream.skipped:
            send(f'{{"type":"skipped","request":{self.request},"next":{stream.skipped}}}', ())
        for header, body in list(stream.frames)[max(0, streamed - stream.skipped) :]:
            send(header, (body,))
        if self._outcome is not None:
            send(self._outcome[0], self._outcome[1:])

    def drop_outcome(self) -> None:
        """Frees the memory of an attempt that has ended. It then counts as interrupted."""
        if self._stream is not None:
            self._stream.trim(0)
        self._outcome = (unfinished(self.request, self.has_started), b"")
