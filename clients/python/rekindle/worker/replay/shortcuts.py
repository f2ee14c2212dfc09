"""Intercepts the shortcuts of asyncio that a replay would not repeat: for a deadline which has passed, and through a set of coroutines."""

from __future__ import annotations

import asyncio
import functools
from collections.abc import Callable
from types import FunctionType
from typing import Any

from . import tasks
from .clock import Reading, real_time
from .scope import current_run

_INSTANT = 1e-9


class _Limit(float):
    """A deadline or a timeout. asyncio's first use of it is the comparison that tells whether it has passed."""

    decide: Callable[[float], bool] | None = None

    def __le__(self, other: float) -> bool:
        decide, self.decide = self.decide, None
        return float(self) <= other if decide is None else decide(other)


class _LimitedReading(_Limit, Reading):
    """A deadline from the clock of a replaying role."""

    is_held = False


def _recorded(seconds: Any, is_deadline: bool = False) -> Any:
    run = current_run.get()
    if run is not None:
        run.tasks.note_timed_wait(is_sleep=False)
    if run is None or not run.records_timers or run.wake is None or run.link.is_closed or not isinstance(seconds, int | float):
        return seconds
    # Even without a timer, answers must wait until the role has reacted to the expiry.
    run.tasks.has_set_timer = True
    limit: _Limit
    if is_deadline and isinstance(seconds, Reading):
        limit = _LimitedReading(float.__float__(seconds), seconds.clock, seconds.lead, seconds.is_time)
        limit.is_used = seconds.is_used = True
    else:
        limit = _Limit(seconds)
        seconds = float(limit)
    limit.decide = lambda now: run.deadlines.has_passed(run.now_ms, real_time(seconds, run.clock) <= real_time(now, run.clock))
    return limit


def _timed(delay: Any) -> Any:
    """Gives a negative sleep a timer, which is recorded. A sleep of zero only lets other tasks run."""
    if (run := current_run.get()) is None:
        return delay
    run.tasks.note_timed_wait(is_sleep=True)
    return _INSTANT if run.records_timers and delay < 0 else delay


# These become the code of asyncio's functions, so they can use no global name.
async def _wait_for(fut: Any, timeout: Any, *, _to: Any = None) -> Any:
    return await _to(fut, timeout)


async def _sleep(delay: Any, result: Any = None, *, _to: Any = None) -> Any:
    return await _to(delay, result)


def _as_completed(fs: Any, *, timeout: Any = None, _to: Any = None) -> Any:
    return _to(fs, timeout)


def _redirect(function: Any, stub: Any, call: Callable[..., Any]) -> None:
    """Changes a function in place, because the app may have imported it by name. `call` first gets the original."""
    original = FunctionType(function.__code__, function.__globals__)
    function.__kwdefaults__ = {**stub.__kwdefaults__, "_to": functools.partial(call, original)}
    function.__code__ = stub.__code__


@functools.cache
def track() -> None:
    """Code outside roles is not affected. The names in `asyncio` itself may be a test's mocks."""
    _redirect(asyncio.tasks.wait_for, _wait_for, lambda wait_for, fut, timeout: wait_for(fut, _recorded(timeout)))
    _redirect(asyncio.tasks.sleep, _sleep, lambda sleep, delay, result: sleep(_timed(delay), result))
    _redirect(asyncio.tasks.as_completed, _as_completed, lambda original, fs, timeout: original(tasks.in_order(fs), timeout=timeout))
    # Python 3.10 lacks it.
    if (timeout := getattr(asyncio, "Timeout", None)) is not None:
        reschedule = timeout.reschedule
        timeout.reschedule = lambda self, when: reschedule(self, when and _recorded(when, is_deadline=True))
