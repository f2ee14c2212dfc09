"""Lets a role measure the waits that its replay skips with `loop.time()`, although the clock never moves ahead.

A replay fires recorded timers at once. Each time, the readings that the role has taken earlier move into the past by the skipped time.
Other sessions, steps and `time.monotonic()` therefore agree with the role about the present.
"""

from __future__ import annotations

import operator
import time
from collections.abc import Callable
from typing import Any

from ...codecs import exact


class ReplayClock:
    """The `loop.time()` of one instance that has recorded timers to fire. `current` returns the clock of the calling role."""

    def __init__(self, current: Callable[[], ReplayClock | None]) -> None:
        self._current = current
        self.skipped = 0.0
        """The seconds by which timers have fired early, in all."""
        self.at_least: float | None = None
        """While the callback of a timer runs: its deadline, if that is no reading. anyio compares the two."""

    def is_current(self) -> bool:
        """Whether the caller is the role that it belongs to."""
        return self._current() is self

    def read(self, now: float) -> float:
        """What `loop.time()` returns at `now`."""
        return Reading(now, self) if self.at_least is None else max(now, self.at_least)

    def skip_to(self, deadline: float) -> None:
        """Notes that a timer fires, whose deadline was a reading when it was set."""
        self.skipped += max(0.0, float(deadline) - time.monotonic())


def _comparison(compare: Callable[[float, float], bool]) -> Callable[[Any, Any], Any]:
    return lambda self, other: compare(float(self), float(other)) if isinstance(other, int | float) else NotImplemented


class Reading(float):
    """A time that a replaying role has read, or has derived from one. Outside that role it is a plain number."""

    __slots__ = ("_clock", "_skipped")

    _clock: ReplayClock
    _skipped: float

    def __new__(cls, seconds: float, clock: ReplayClock) -> Reading:
        """`seconds` is on the real clock."""
        self = super().__new__(cls, seconds)
        self._clock, self._skipped = clock, clock.skipped
        return self

    def __float__(self) -> float:
        return float.__float__(self) - (self._clock.skipped - self._skipped if self._clock.is_current() else 0)

    def __add__(self, other: float) -> float:
        return self._derive(float(self) + float(other)) if isinstance(other, int | float) else NotImplemented

    __radd__ = __add__

    def __sub__(self, other: float) -> float:
        if isinstance(other, Reading):
            return float(self) - float(other)
        return self._derive(float(self) - float(other)) if isinstance(other, int | float) else NotImplemented

    def __rsub__(self, other: float) -> float:
        return other - float(self)

    __lt__, __le__, __gt__, __ge__ = map(_comparison, (operator.lt, operator.le, operator.gt, operator.ge))

    def __reduce__(self) -> tuple[Any, ...]:
        return float, (float(self),)

    def _derive(self, seconds: float) -> float:
        return Reading(seconds, self._clock) if self._clock.is_current() else seconds


exact.encode_as_float(Reading)
