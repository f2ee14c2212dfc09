"""Lets a role measure the waits that its replay skips with `loop.time()`, without changing the time for anybody else.

A replay fires recorded timers at once, and the role's clock runs ahead by the skipped time. Its readings carry that lead, and lose it
in other sessions and steps, which may get them through a shared rate limiter.

After the replay the clock returns to the real one, and the role's readings move back with it. A plain number cannot move,
so the clock stays ahead if the role has made one from a reading, or has waited for one.
"""

from __future__ import annotations

import math
import operator
import time
from collections.abc import Callable
from typing import Any

from ...codecs import exact


class ReplayClock:
    """The `loop.time()` of one instance that has recorded timers to fire. `current` returns the clock of the calling role.

    With `is_plain`, its readings are plain numbers, because some serialisers refuse a subclass of `float`.
    """

    def __init__(self, current: Callable[[], ReplayClock | None], warn: Callable[[str], None], is_plain: bool = False) -> None:
        self._current, self._warn, self._is_plain = current, warn, is_plain
        self.is_finished = False
        self.skipped = 0.0
        """The seconds that the replay has skipped."""
        self.has_plain_times = is_plain
        self.has_returned = False
        self.latest: float | None = None
        """The last reading since it has returned."""

    @property
    def lead(self) -> float:
        """The seconds by which it is ahead of the real clock."""
        return 0.0 if self.has_returned else self.skipped

    def is_current(self) -> bool:
        """Whether the caller is the role that it belongs to."""
        return self._current() is self

    def read(self, now: float) -> float:
        """What `loop.time()` returns at `now`."""
        if self.has_returned:
            self.latest = now
        elif self._is_plain:
            now += self.skipped
        else:
            now = Reading(now + self.skipped, self, self.skipped)
        return now

    def skip_to(self, deadline: float) -> None:
        """Notes that a timer fires. `deadline` includes the lead at which it was set."""
        self.skipped = max(self.skipped, deadline - time.monotonic())

    def finish(self) -> None:
        """Precedes the first answer or timer that is not replayed."""
        self.is_finished, self.has_returned = True, not (self.has_plain_times and self.skipped)
        if not self.has_returned:
            self.warn()

    def warn(self) -> None:
        """Notes that the role may mean the real clock, which would give another result."""
        self._warn(
            f"a replay has put the role's `loop.time()` {self.skipped:.3f} s ahead of `time.monotonic()`, and the role converts its "
            "readings or compares them with another clock; measure the time with `ctx.now()`"
        )


def real_time(when: float, clock: ReplayClock | None) -> float:
    """When a deadline passes on the real clock, if the role with `clock` sets it."""
    if isinstance(when, Reading):
        return _stored(when) - (when.clock.skipped if when.clock is clock else when.lead)
    return when - clock.lead if clock is not None and clock.has_plain_times else when


def _stored(number: float) -> float:
    return float.__float__(number) if isinstance(number, float) else number


def _comparison(compare: Callable[[float, float], bool]) -> Callable[[Any, Any], Any]:
    return lambda self, other: compare(*self._compared_with(other)) if isinstance(other, int | float) else NotImplemented


def _conversion(convert: Callable[..., Any]) -> Callable[..., Any]:
    return lambda self, *arguments: convert(float(self), *arguments)


class Reading(float):
    """A time that a replaying role has read, or has derived from one.

    Subtracting a plain number gives a time or a duration. That result has no `is_time`, and counts as a time only as a timer's deadline
    or beside a reading.
    """

    __slots__ = ("clock", "is_time", "lead")

    clock: ReplayClock
    is_time: bool
    lead: float

    def __new__(cls, seconds: float, clock: ReplayClock | None = None, lead: float = 0.0, is_time: bool = True) -> Any:
        """Without `clock` it makes a plain number, as `statistics` expects from the type of its data."""
        if clock is None:
            return float(seconds)
        self = super().__new__(cls, seconds)
        self.clock, self.lead, self.is_time = clock, lead, is_time
        return self

    def __float__(self) -> float:
        self.clock.has_plain_times |= self.is_time and self.clock.is_current()
        return self._value()

    __int__ = __trunc__ = _conversion(int)
    __neg__, __mod__ = _conversion(operator.neg), _conversion(operator.mod)
    __round__, __floor__, __ceil__ = _conversion(round), _conversion(math.floor), _conversion(math.ceil)
    __mul__ = __rmul__ = _conversion(operator.mul)
    __truediv__, __floordiv__ = _conversion(operator.truediv), _conversion(operator.floordiv)
    __lt__, __le__, __gt__, __ge__ = map(_comparison, (operator.lt, operator.le, operator.gt, operator.ge))

    def __add__(self, other: float) -> float:
        if _is_time(other) and not self.is_time:
            return other + self
        return self._derive(self._value() + float(other), self.is_time) if isinstance(other, int | float) else NotImplemented

    __radd__ = __add__

    def __sub__(self, other: float) -> float:
        if _is_time(other) or other is self.clock.latest:
            return float(operator.sub(*self._compared_with(other)))
        return self._derive(self._value() - float(other), is_time=False) if isinstance(other, int | float) else NotImplemented

    def __rsub__(self, other: float) -> float:
        return -float(operator.sub(*self._compared_with(other))) if isinstance(other, int | float) else NotImplemented

    def __reduce__(self) -> tuple[Any, ...]:
        return float, (float(self),)

    def _value(self) -> float:
        """What it means to the caller."""
        if not self.is_time:
            return _stored(self)
        return _stored(self) - (self.clock.skipped - self.clock.lead if self.clock.is_current() else self.lead)

    def _compared_with(self, other: float) -> tuple[float, float]:
        """Both values. Notes if the role waits for a plain number."""
        clock = self.clock
        if other is clock.latest and clock.is_current():
            return real_time(self, clock), other
        if not (isinstance(other, Reading) and other.is_time):
            value, plain = self._value(), _stored(other)
            if clock.is_current() and not clock.has_returned:
                clock.has_plain_times |= value < plain < math.inf
                if self.is_time and time.monotonic() < plain <= value and clock.skipped:
                    clock.warn()
            return value, plain
        if not self.is_time:
            return other._compared_with(self)[::-1]
        if other.clock is not clock:
            return _stored(self) - self.lead, _stored(other) - other.lead
        return self._value(), other._value()

    def _derive(self, seconds: float, is_time: bool) -> float:
        return Reading(seconds, self.clock, self.lead, is_time) if self.clock.is_current() and not self.clock.has_returned else seconds


def _is_time(number: object) -> bool:
    return isinstance(number, Reading) and number.is_time


exact.encode_as_float(Reading)
