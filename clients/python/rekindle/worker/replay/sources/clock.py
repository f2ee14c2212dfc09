"""Implements `time.time()` and `time.monotonic()` for a role. It records or predicts each reading, so that a replay gets the same times.

The first run gets the real time, and records it in a memo. A reading is identified by the role's logical time and a count. One without
a record is *predicted*: it is the latest of the logical time, the deadlines of the timers that have fired, and the previous reading.

Memos are limited. After many readings, the first run takes the prediction too, unless that is off by more than a tolerance, which
grows with each record.

The tolerance applies after 256 readings without a checkpoint. It begins at 1 ms, and doubles with every 32 further
records. A voting role always gets the logical time, so that its copies agree. After a restore, the code above the loop
gets up to 32 earlier readings for each of 64 lines.
"""

from __future__ import annotations

import functools
import math
from collections.abc import Callable
from types import FrameType
from typing import Any

from ...transport import real_time
from .. import places
from ..checkpoints.progress import Progress
from ..memos import Memos
from .sharing import SharedObjects

_TICKS = 1 << 20
"""Per second. Floats hold such times exactly, so their differences do not depend on the zero of a host's steady clock."""
_ZERO_TICKS = _TICKS // 512
"""A whole number of nanoseconds too."""
_RECORD, _ZERO = "clock/", "clock-zero/"
_PREDICTS = "clock-predicts"
"""Shows that a first run has left a reading without a record. The count of records cannot, because instances renew it at different checkpoints."""
_MAX_ZEROS = 32
_EXACT_RECORDS = 256
_RECORDS_PER_DOUBLING = 32
_FIRST_TOLERANCE_TICKS = _TICKS // 1000
_RENEWAL_SECONDS = 5.0
"""By then the agent has deleted the records before the previous checkpoint."""
_SETTLING_SECONDS = 1.0
_POLLS = 8
_MAX_SECONDS = 2.0**40


def nanoseconds(seconds: float) -> int:
    """Converts a reading without rounding."""
    return int(seconds * _TICKS) * 10**9 // _TICKS


class Alarm:
    """The callback of a timer. It moves the role's clock to the timer's deadline."""

    def __init__(self, clock: Clock, callback: Callable[..., object], start: int, delay: float) -> None:
        self._clock, self._callback, self._start = clock, callback, start
        self.delay = delay
        self.recorded_delay = math.inf
        """An edit may have changed the delay of a timer whose firing is replayed."""

    def __call__(self, *arguments: Any) -> None:
        """A callback may compare its deadline with the time, as anyio's does."""
        self._clock.reach(self._after(min(self.delay, self.recorded_delay)))
        self._clock.deadline = self._after(self.delay)
        try:
            self._callback(*arguments)
        finally:
            self._clock.deadline = 0

    def _after(self, seconds: float) -> int:
        return self._start + math.ceil(min(max(seconds, 0), _MAX_SECONDS) * _TICKS)


class Clock:
    """Those of one instance. Times are ticks since the Unix epoch.

    Args:
        is_live: Tells whether the replay is over.
        is_logical: All readings are predicted, as the test kit and the copies of a voting role need.
    """

    def __init__(
        self,
        progress: Progress,
        memos: Memos,
        note_timer: Callable[[], None],
        now_ms: Callable[[], int],
        is_live: Callable[[], bool],
        shared: SharedObjects,
        is_logical: bool,
    ) -> None:
        self.deadline = 0
        """That of the timer whose callback is running."""
        self._progress, self._memos, self._now_ms, self._is_live, self._shared = progress, memos, now_ms, is_live, shared
        self._note_timer = note_timer
        self._is_logical = is_logical
        self._records = len(memos.with_prefix(_RECORD)) + self._state().get("records", 0)
        self._may_lack_records = memos.get(_PREDICTS) is not None
        self._replay_end: tuple[object, float] | None = None
        self._renewed = real_time.monotonic()
        self._early_records: dict[str, str] = {}
        """A restored role counts its readings again once it is back at its checkpoint."""
        self._polling: tuple[object, int, int, float] = (None, 0, 0, 0.0)
        self._fired = 0
        self._shown: tuple[object, int, float] = (None, 0, 0.0)
        """The latest reading, between its moment and the real time at which the role got it."""

    def read(self, is_steady: bool, caller: FrameType) -> float:
        """Returns the seconds of `time.monotonic()` or `time.time()`."""
        if is_steady:
            # A timeout whose deadline has passed expires without a timer. Answers must wait until the role has reacted to that.
            self._note_timer()
        kind, zero = ("steady", self._zero) if is_steady else ("wall", 0)
        real = int((real_time.monotonic() if is_steady else real_time.unix()) * _TICKS) + zero
        site, prelude = places.site(innermost=caller), self._progress.prelude
        if (ticks := prelude.repeat(site, kind)) is None:
            prelude.note(site, kind, ticks := self._next(kind, real), self._progress.checkpoint_calls)
        seconds = self._shared.time_for(caller, (max(ticks, self.deadline * is_steady) - zero) / _TICKS, (real - zero) / _TICKS)
        self._shown = self._moment(), int(seconds * _TICKS) + zero, real_time.monotonic()
        return seconds

    def alarm_after(self, delay: float, callback: Callable[..., object]) -> tuple[Alarm, float]:
        """For `call_later`. Also returns when the timer is due on the real clock."""
        return Alarm(self, callback, self._present(), delay), real_time.monotonic() + delay

    def alarm_at(self, when: float, callback: Callable[..., object]) -> tuple[Alarm, float]:
        """For `call_at`. The timer waits for what is left by the role's clock, so it does not expire during a late replay."""
        moment, start, since = self._shown
        if moment != self._moment():
            start, since = self._present(), real_time.monotonic()
        delay = when - (start - self._zero) / _TICKS
        return Alarm(self, callback, start, delay), since + delay

    def reach(self, ticks: int) -> None:
        """Notes that a timer has fired."""
        self._fired = max(self._fired, ticks)
        if state := self._state():
            state["fired"] = max(state["fired"], ticks)

    def note_checkpoint(self) -> None:
        """Precedes a checkpoint that lets the agent delete the records."""
        if (state := self._state()) and not self._is_logical and (now := real_time.monotonic()) > self._renewed + _RENEWAL_SECONDS:
            self._renewed, self._records, state["records"] = now, 0, 0

    def _state(self) -> dict[str, int]:
        """Empty until the first reading, so that a role without one saves nothing."""
        state: dict[str, int] = self._progress.sources.get("clock", {})
        return state

    def _moment(self) -> tuple[int, int]:
        return self._now_ms(), self._fired

    def _floor(self) -> int:
        return max(self._now_ms() * _TICKS // 1000, self._state().get("fired", self._fired))

    def _present(self) -> int:
        return max(self._floor(), self._state().get("steady", 0), self._state().get("wall", 0))

    def _next(self, kind: str, real: int) -> int:
        state, now_ms = self._progress.sources.setdefault("clock", {}), self._now_ms()
        state.setdefault("fired", self._fired)
        if state.get("at") != now_ms:
            state.update({"at": now_ms, "steady count": 0, "wall count": 0})
        state[f"{kind} count"] += 1
        key, logical = f"{_RECORD}{now_ms}/{kind[0]}{state[f'{kind} count']}", now_ms * _TICKS // 1000
        earliest: int = state.get(kind, 0) + 1
        ticks = max(earliest, self._floor())
        if (record := self._memos.get(key) or self._early_records.get(key)) is not None:
            ticks = max(earliest, logical + int(record))
        elif self._is_logical or not self._is_new():
            ticks = max(ticks, self._polled_time(ticks))
        elif abs(max(earliest, real) - ticks) >= self._tolerance():
            ticks = max(earliest, real)
            self._memos.put(key, record := str(ticks - logical))
            self._records = state["records"] = self._records + 1
            if self._progress.prelude.route is not None:
                self._early_records[key] = record
        else:
            self._memos.put(_PREDICTS, "", lasting=True)
        state[kind] = ticks
        return ticks

    def _polled_time(self, predicted: int) -> int:
        """Lets time pass for a loop that waits for the clock without a timer, and has no records. Returns 0 for any other reading."""
        if self._records >= _EXACT_RECORDS:
            return 0
        now = real_time.monotonic()
        moment, count, start, since = self._polling if self._polling[0] == self._moment() else (self._moment(), 0, predicted, now)
        self._polling = moment, count + 1, start, since
        return start + int((now - since) * _TICKS) if count >= _POLLS and now > since + _SETTLING_SECONDS else 0

    def _tolerance(self) -> int:
        excess = self._records - _EXACT_RECORDS
        return 0 if excess < 0 else _FIRST_TOLERANCE_TICKS << excess // _RECORDS_PER_DOUBLING

    def _is_new(self) -> bool:
        """Whether no earlier instance has made this reading. One may have predicted those that follow its last event."""
        if not self._is_live():
            return False
        if self._may_lack_records:
            moment, now = (self._moment(), self._progress.calls), real_time.monotonic()
            self._replay_end = self._replay_end or (moment, now)
            self._may_lack_records = moment == self._replay_end[0] and now < self._replay_end[1] + _SETTLING_SECONDS
        return not self._may_lack_records

    @functools.cached_property
    def _zero(self) -> int:
        """The Unix time at which this host's steady clock began. Each instance on the host gets the first one's estimate."""
        own = round((real_time.unix() - real_time.monotonic()) * _TICKS / _ZERO_TICKS) * _ZERO_TICKS
        recorded = [int(it) for it in self._memos.with_prefix(_ZERO).values()]
        zero = next((it for it in (*recorded, *_zeros) if abs(it - own) < _TICKS), own)
        _zeros[:] = [zero]
        if zero not in recorded and len(recorded) < _MAX_ZEROS and not self._is_logical:
            self._memos.put(f"{_ZERO}{len(recorded)}", str(zero), lasting=True)
        return zero


_zeros: list[int] = []
"""Holds the latest estimate of this process."""
