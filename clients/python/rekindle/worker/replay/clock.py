"""Provides the `loop.time()` of a replaying role. Other sessions and steps keep the real time.

A replay fires recorded timers at once, so the role's clock is advanced by the skipped time, its *lead*. Each `Reading` records its lead.
The lead is subtracted when another session uses the reading, for example through a shared rate limiter. The role's own steps see a reading
as the role does, so that they can measure the time between two of them.

When the replay ends, the clock returns to the real time, and its readings are shifted by the same amount. Their copies cannot be shifted, and
C code makes copies unseen. So a role that holds or compares readings keeps its lead until other code shares one of them, as through a limiter.

It never loses the lead if it is known to have plain times: it has converted a reading, given one to a step, compared one with a later plain
deadline, or freed one unused. The same applies if it holds a reading minus a plain float, which may be a time or a duration.
"""

from __future__ import annotations

import math
import operator
import time
from collections import Counter
from collections.abc import Callable
from contextvars import ContextVar
from typing import Any, ClassVar

from ...codecs import exact

step_clock: ContextVar[ReplayClock | None] = ContextVar("rekindle_step_clock", default=None)
"""Set in the code of a step whose role has a `ReplayClock`."""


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
        self.is_measured = False
        """Whether the role has compared two readings."""
        self._is_shared = False
        self.held: Counter[float] = Counter()
        """The values of its readings that are alive, without the deadlines that asyncio holds."""
        self.ambiguous = 0
        """How many of those may be durations."""
        self.latest: float | None = None
        """The last reading since it has returned."""

    @property
    def lead(self) -> float:
        """The seconds by which it is ahead of the real clock."""
        return 0.0 if self.has_returned else self.skipped

    def is_current(self) -> bool:
        """Whether the caller is the role that it belongs to."""
        return self._current() is self

    def is_own(self) -> bool:
        """Whether the caller is that role or one of its steps."""
        return (self._current() or step_clock.get()) is self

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
        self.has_plain_times |= self.ambiguous > 0
        may_have_copies = self.has_plain_times or (bool(self.held or self.is_measured) and not self._is_shared)
        self.is_finished, self.has_returned = True, not (may_have_copies and self.skipped)
        if self.has_plain_times and not self.has_returned:
            self.warn()

    def note_foreign_use(self) -> None:
        """Notes that a step or another session uses a reading, so that the role's later readings meet the real clock."""
        self._is_shared = True
        self.has_returned |= self.is_finished and not (self.has_plain_times or self.ambiguous)

    def copy_of(self, reading: Reading) -> float:
        """A plain number for one of its readings. One with the lead can return to the role, or meet a step's real clock."""
        if not self.has_returned:
            self.has_plain_times = True
            if self.skipped:
                self.warn()
        return _stored(reading) - (self.skipped - self.lead) * reading.is_time

    def warn(self) -> None:
        """Notes that the role may mean the real clock, which would give another result."""
        self._warn(
            f"a replay has put the role's `loop.time()` {self.skipped:.3f} s ahead of `time.monotonic()`, and the role copies its "
            "readings or compares them with another clock; measure the time with `ctx.now()`"
        )


def real_time(when: float, clock: ReplayClock | None) -> float:
    """When a deadline passes on the real clock, if the role with `clock` sets it."""
    if isinstance(when, Reading):
        return _stored(when) - (when.clock.skipped if when.clock is clock else when.lead)
    if clock is None or not (clock.lead and (clock.has_plain_times or when in clock.held)):
        return when
    if clock.has_plain_times and clock.is_finished:
        clock.warn()
    return when - clock.lead


def _stored(number: float) -> float:
    if isinstance(number, Reading):
        number.is_used = True
        if not number.clock.is_current():
            number.clock.note_foreign_use()
    return float.__float__(number) if isinstance(number, float) else number


def _comparison(compare: Callable[[float, float], bool]) -> Callable[[Any, Any], Any]:
    return lambda self, other: compare(*self._compared_with(other)) if isinstance(other, int | float) else NotImplemented


def _conversion(convert: Callable[..., Any]) -> Callable[..., Any]:
    return lambda self, *arguments: convert(float(self), *arguments)


class Reading(float):
    """A time that a replaying role has read, or has derived from one.

    Subtracting a plain float gives a time or a duration. That result has no `is_time`, and counts as a time only as a timer's deadline
    or beside a reading.
    """

    __slots__ = ("clock", "is_time", "is_used", "lead")

    is_held: ClassVar[bool] = True
    """False if only asyncio has it."""
    clock: ReplayClock
    is_time: bool
    is_used: bool
    lead: float

    def __new__(cls, seconds: float, clock: ReplayClock | None = None, lead: float = 0.0, is_time: bool = True) -> Any:
        """Without `clock` it makes a plain number, as `statistics` expects from the type of its data."""
        if clock is None:
            return float(seconds)
        self = super().__new__(cls, seconds)
        self.clock, self.lead, self.is_time, self.is_used = clock, lead, is_time, False
        if cls.is_held:
            clock.held[float.__float__(self)] += 1
        clock.ambiguous += not is_time
        return self

    def __del__(self) -> None:
        clock, seconds = self.clock, float.__float__(self)
        if self.is_held and (others := clock.held.pop(seconds, 1) - 1):
            clock.held[seconds] = others
        clock.ambiguous -= not self.is_time
        clock.has_plain_times |= self.is_time and not (self.is_used or clock.has_returned)

    def __float__(self) -> float:
        self.clock.has_plain_times |= self.is_time and self.clock.is_current()
        return self._value()

    __int__ = __trunc__ = _conversion(int)
    __neg__, __mod__ = _conversion(operator.neg), _conversion(operator.mod)
    __round__, __floor__, __ceil__ = _conversion(round), _conversion(math.floor), _conversion(math.ceil)
    __mul__ = __rmul__ = _conversion(operator.mul)
    __truediv__, __floordiv__ = _conversion(operator.truediv), _conversion(operator.floordiv)
    __lt__, __le__, __gt__, __ge__ = map(_comparison, (operator.lt, operator.le, operator.gt, operator.ge))
    __hash__ = float.__hash__

    def __eq__(self, other: object) -> bool:
        """It also equals the shifted copy that a step has got."""
        is_equal = float.__eq__(self, other)
        return True if is_equal is False and type(other) is float and self._value() == other else is_equal

    def __ne__(self, other: object) -> bool:
        return not self == other

    def __add__(self, other: float) -> float:
        if _is_time(other) and not self.is_time:
            return other + self
        return self._derive(self._value() + float(other), self.is_time) if isinstance(other, int | float) else NotImplemented

    __radd__ = __add__

    def __sub__(self, other: float) -> float:
        if _is_time(other) or other is self.clock.latest:
            return float(operator.sub(*self._compared_with(other)))
        is_time = self.is_time and isinstance(other, int)
        return self._derive(self._value() - float(other), is_time) if isinstance(other, int | float) else NotImplemented

    def __rsub__(self, other: float) -> float:
        if not isinstance(other, int | float):
            return NotImplemented
        was_used, difference = self.is_used, -float(operator.sub(*self._compared_with(other)))
        # Subtracting it from zero only makes a negated copy.
        self.is_used = was_used or other != 0
        return difference

    def __reduce__(self) -> tuple[Any, ...]:
        return float, (float(self),)

    def _value(self) -> float:
        """What it means to the caller."""
        if not self.is_time:
            return _stored(self)
        return _stored(self) - (self.clock.skipped - self.clock.lead if self.clock.is_own() else self.lead)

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
        clock.is_measured = True
        # This also holds in a thread that has no context, such as an executor's.
        return _stored(self), _stored(other)

    def _derive(self, seconds: float, is_time: bool) -> float:
        return Reading(seconds, self.clock, self.lead, is_time) if self.clock.is_own() and not self.clock.has_returned else seconds


def _is_time(number: object) -> bool:
    return isinstance(number, Reading) and number.is_time


exact.encode_as_float(Reading)
