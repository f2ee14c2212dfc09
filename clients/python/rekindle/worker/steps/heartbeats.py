"""Sends the progress of an attempt to the agent, and notes when its code has last given a sign of life."""

from __future__ import annotations

import asyncio
import contextlib
import time
from collections.abc import Callable

from ... import codecs
from ...errors import PayloadError, PayloadTooLarge
from .breakpoints import stops

_MAX_BYTES = 16 << 10
_INTERVAL = 0.1


def encode(progress: object) -> str:
    """Returns the JSON of a heartbeat."""
    content_type, parts = codecs.encode(progress)
    if content_type != codecs.JSON:
        raise PayloadError(f"the progress of a step must be JSON, but is a `{type(progress).__name__}` with binary data")
    if len(body := b"".join(parts)) > _MAX_BYTES:
        raise PayloadTooLarge(f"the progress of a step has {len(body):,} bytes, but the limit is {_MAX_BYTES:,}")
    return body.decode()


def _clock() -> float:
    return time.monotonic() - stops.seconds()


class Pulse:
    """Sends the first report at once, and then the latest one per interval. Only `beat` is for other threads."""

    def __init__(self, loop: asyncio.AbstractEventLoop, send: Callable[[str], None], progress: str | None) -> None:
        self.progress = self._sent = progress
        self._loop, self._send = loop, send
        self._last_beat = _clock()
        self._is_scheduled = False
        self._timer: asyncio.TimerHandle | None = None

    def beat(self, progress: str | None) -> None:
        """Without `progress`, the last one stays."""
        self._last_beat = _clock()
        if progress is None:
            return
        self.progress = progress
        if not self._is_scheduled:
            self._is_scheduled = True
            # The code of an attempt may outlive the loop.
            with contextlib.suppress(RuntimeError):
                self._loop.call_soon_threadsafe(self._tick)

    def silence(self) -> float:
        """The seconds since the last heartbeat, without those at breakpoints."""
        return _clock() - self._last_beat

    def flush(self) -> None:
        """Sends what waits for the end of the interval."""
        if self._timer is not None:
            self._timer.cancel()
        if (progress := self.progress) is not None and progress != self._sent:
            self._sent = progress
            self._send(progress)

    def _tick(self) -> None:
        self._is_scheduled = False
        if self.progress != self._sent:
            self._is_scheduled = True
            self.flush()
            self._timer = self._loop.call_later(_INTERVAL, self._tick)
