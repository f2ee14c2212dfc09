"""Lets the roles' timers of asyncio follow the simulated time, so that a timeout expires where it would on a cluster."""

from __future__ import annotations

import asyncio
import math
import time
from collections import Counter
from typing import NamedTuple

from ..worker.replay.run import RoleRun
from ..worker.transport import introspection

_RESOLUTION_MS = 100
"""A delay is read from the real clock, so it is rounded to be the same in each run."""
_MAX_DELAY_SECONDS = 1e12
# A role that polls must not make a simulated month take millions of turns. So time stops only so often for one length of timer.
_STOPS_FOR_TIMEOUTS, _STOPS_FOR_SLEEPS = 200, 3
_SHORTEST_SLEEP_MS = 2000


class _Timer(NamedTuple):
    run: RoleRun
    handle: asyncio.TimerHandle
    is_sleep: bool
    delay_ms: int
    due_ms: int


class Timers:
    """Those of one run. Times count from its start."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._loop = loop
        self._now_ms = 0
        self._timers: list[_Timer] = []
        self._stops: Counter[tuple[bool, int]] = Counter()

    def add(self, run: RoleRun, handle: asyncio.TimerHandle, is_sleep: bool) -> None:
        """Notes a timer that a role has just set."""
        if 0 < (seconds := handle.when() - time.monotonic()) < _MAX_DELAY_SECONDS:
            delay_ms = math.ceil(seconds * 1000 / _RESOLUTION_MS) * _RESOLUTION_MS
            self._timers.append(_Timer(run, handle, is_sleep, delay_ms, self._now_ms + delay_ms))

    def next_ms(self, is_sleep: bool) -> int | None:
        """When the next timer of this kind that stops the time is due."""
        return min((it.due_ms for it in self._pending() if it.is_sleep == is_sleep and self._stops_time(it)), default=None)

    def are_simulated(self, run: RoleRun) -> bool:
        """Whether the role has no timer that needs real time."""
        return all(not it.is_sleep and self._stops_time(it) for it in self._pending() if it.run is run)

    def advance(self, to_ms: int) -> None:
        """Fires the timers that are due by then."""
        self._now_ms = to_ms
        due = [timer for timer in self._pending() if timer.due_ms <= to_ms]
        self._stops.update({(timer.is_sleep, timer.delay_ms) for timer in due})
        introspection.hasten(self._loop, [timer.handle for timer in sorted(due, key=lambda it: it.due_ms)])

    def _stops_time(self, timer: _Timer) -> bool:
        stops = self._stops[timer.is_sleep, timer.delay_ms]
        return timer.delay_ms >= _SHORTEST_SLEEP_MS and stops < _STOPS_FOR_SLEEPS if timer.is_sleep else stops < _STOPS_FOR_TIMEOUTS

    def _pending(self) -> list[_Timer]:
        self._timers = [it for it in self._timers if introspection.is_scheduled(it.handle) and not it.run.link.is_closed]
        return self._timers
