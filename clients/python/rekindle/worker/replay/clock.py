"""Lets a role measure the waits that its replay skips with `loop.time()`, although the real clock has not moved.

A replay fires recorded timers at once. Each time, the readings that the role has taken earlier move into the past by the skipped time.
Other sessions, steps and `time.monotonic()` therefore agree with the role about the present.

A plain number cannot move. So once a role has made one from a reading, as with `int(loop.time())`, its own clock runs ahead instead.
"""

from __future__ import annotations

import math
import operator
import sys
import time
from collections.abc import Callable
from typing import Any

from ...codecs import exact
from ...source_files import is_own


class ReplayClock:
    """The `loop.time()` of one instance that has recorded timers to fire. `current` returns the clock of the calling role."""

    def __init__(self, current: Callable[[], ReplayClock | None]) -> None:
        self._current = current
        self.skipped = 0.0
        """The seconds by which the first reading has moved into the past."""
        self.lead = 0.0
        """The seconds by which it is ahead of the real clock."""
        self.has_plain_readings = False
        self._is_finished = False
        self.at_least: float | None = None
        """While the callback of a timer runs: its deadline, if that is no reading. anyio compares the two."""

    def is_current(self) -> bool:
        """Whether the caller is the role that it belongs to."""
        return self._current() is self

    def read(self, now: float) -> float:
        """What `loop.time()` returns at `now`."""
        now += self.lead
        if self.at_least is not None:
            return max(now, self.at_least)
        return now if self._is_finished else Reading(now, self)

    def skip_to(self, deadline: float) -> None:
        """Notes that a timer fires, whose deadline was a reading when it was set."""
        seconds = max(0.0, float(deadline) - self.lead - time.monotonic())
        if self.has_plain_readings:
            self.lead += seconds
        else:
            self.skipped += seconds

    def finish(self) -> None:
        """Follows the last recorded timer. Later readings need not move, and some serialisers refuse a subclass of `float`."""
        self._is_finished = True


def _comparison(compare: Callable[[float, float], bool]) -> Callable[[Any, Any], Any]:
    return lambda self, other: compare(float(self), float(other)) if isinstance(other, int | float) else NotImplemented


def _conversion(convert: Callable[..., Any]) -> Callable[..., Any]:
    return lambda self, *arguments: convert(self.to_plain(), *arguments)


class Reading(float):
    """A time that a replaying role has read, or has derived from one. Outside that role it is a plain number."""

    __slots__ = ("_clock", "_is_time", "_skipped")

    _clock: ReplayClock
    _is_time: bool
    _skipped: float

    def __new__(cls, seconds: float, clock: ReplayClock, is_time: bool = True) -> Reading:
        """`seconds` is on the role's present clock. It may be a duration if a plain number was subtracted from it."""
        self = super().__new__(cls, seconds)
        self._clock, self._skipped, self._is_time = clock, clock.skipped, is_time
        return self

    def to_plain(self) -> float:
        """Its present value, which the role may keep."""
        self._clock.has_plain_readings |= self._is_time and self._clock.is_current()
        return self._value()

    def __float__(self) -> float:
        # A library converts a deadline only to set a timer, as anyio does.
        module = sys._getframe(1).f_globals.get("__name__", "")
        return self.to_plain() if not module.startswith("rekindle.") and is_own(sys.modules.get(module)) else self._value()

    __int__ = __trunc__ = _conversion(int)
    __round__, __floor__, __ceil__ = _conversion(round), _conversion(math.floor), _conversion(math.ceil)
    __mul__ = __rmul__ = _conversion(operator.mul)
    __truediv__, __floordiv__ = _conversion(operator.truediv), _conversion(operator.floordiv)

    def __add__(self, other: float) -> float:
        return self._derive(float(self) + float(other), self._is_time) if isinstance(other, int | float) else NotImplemented

    __radd__ = __add__

    def __sub__(self, other: float) -> float:
        if isinstance(other, Reading):
            return float(self) - float(other)
        return self._derive(float(self) - float(other), is_time=False) if isinstance(other, int | float) else NotImplemented

    def __rsub__(self, other: float) -> float:
        return other - float(self)

    __lt__, __le__, __gt__, __ge__ = map(_comparison, (operator.lt, operator.le, operator.gt, operator.ge))

    def __reduce__(self) -> tuple[Any, ...]:
        return float, (float(self),)

    def _value(self) -> float:
        return float.__float__(self) - (self._clock.skipped - self._skipped if self._clock.is_current() else 0)

    def _derive(self, seconds: float, is_time: bool) -> float:
        return Reading(seconds, self._clock, is_time) if self._clock.is_current() else seconds


exact.encode_as_float(Reading)
