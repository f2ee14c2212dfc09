"""Sends a running step's progress to the agent, and notes the time of its last heartbeat."""

from __future__ import annotations

import contextlib
import json
import time
from collections.abc import Callable

from ..replay.run import RoleRun
from .breakpoints import stops

_INTERVAL = 0.1


class Pulse:
    """Sends at most one report per interval. Only `beat` is for other threads."""

    def __init__(self, run: RoleRun, request: int, send: Callable[[str], None], progress: str | None) -> None:
        self.progress = self._sent = progress
        self._run, self._request, self._send = run, request, send
        self._last_beat, self._is_scheduled = time.monotonic() - stops.seconds(), False

    def beat(self, progress: str | None) -> None:
        """Without `progress`, the last one stays."""
        self._last_beat, self.progress = time.monotonic() - stops.seconds(), progress or self.progress
        if progress and not self._is_scheduled:
            self._is_scheduled = True
            # The code of an attempt may outlive the loop.
            with contextlib.suppress(RuntimeError):
                self._run.loop.call_soon_threadsafe(lambda: self._run.loop.call_later(_INTERVAL, self.flush))

    def silence(self) -> float:
        """The seconds since the last heartbeat, without those at breakpoints."""
        return time.monotonic() - stops.seconds() - self._last_beat

    def flush(self, is_last: bool = False) -> None:
        """Sends the latest progress, unless the agent has it."""
        self._is_scheduled = False
        if (progress := self.progress) != self._sent and self._request:
            self._sent = progress
            self._send(json.dumps({"type": "heartbeat", "request": self._request, "json": progress}))
        if is_last:
            self._request = 0
