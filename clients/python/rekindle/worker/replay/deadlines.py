"""Records which of a role's deadlines had already passed when it set them.

asyncio sets no timer for those, so `firings` never sees them. A replay is faster than the first run, and would find time left.
"""

from __future__ import annotations

import asyncio
import functools
import json
from collections.abc import Callable
from types import FunctionType
from typing import Any

from .checkpoints.progress import BEFORE_CHECKPOINT, Progress
from .memos import Memos
from .scope import current_run

_PASSED = "deadline/"
# The agent limits the size of a role's memos. A further deadline expires through a timer, which is recorded too.
_MAX_PASSED = 500


class Deadlines:
    """Those of one instance. `code` identifies the app's code, and `is_live` tells whether the replay is over."""

    def __init__(self, progress: Progress, memos: Memos, code: int, is_live: Callable[[], bool]) -> None:
        self._progress, self._memos, self._is_live = progress, memos, is_live
        self._since = f"deadlines/{code}"
        """The key of the place from which on this code has recorded its deadlines. An edit may move the earlier ones."""
        self._place = [*BEFORE_CHECKPOINT, 0]
        self._room = _MAX_PASSED - len(memos.with_prefix(_PASSED))

    def has_passed(self, now_ms: int, by_clock: bool) -> bool:
        """Decides for the role's next deadline. Memos outlive a rewind, so the role's logical clock tells its runs apart."""
        if (position := self._progress.position()) == BEFORE_CHECKPOINT:
            return by_clock
        self._place = [*position, self._place[2] + 1 if tuple(self._place[:2]) == position else 0]
        place = json.dumps(self._place)
        if self._memos.get(key := f"{_PASSED}{place}{now_ms}") is not None:
            return True
        if not self._is_live():
            since = self._memos.get(self._since)
            return by_clock and (since is None or self._place < json.loads(since))
        self._memos.put(self._since, place, lasting=True)
        if not by_clock or self._room <= 0:
            return False
        self._room -= 1
        self._memos.put(key, "")
        return True


class _Limit(float):
    """A deadline or a timeout. asyncio's first use of it is the comparison that tells whether it has passed."""

    decide: Callable[[bool], bool] | None = None

    def __le__(self, other: float) -> bool:
        decide, self.decide = self.decide, None
        return float(self) <= other if decide is None else decide(float(self) <= other)


def _recorded(seconds: Any) -> Any:
    run = current_run.get()
    if run is None or not run.records_timers or run.wake is None or run.link.is_closed or not isinstance(seconds, int | float):
        return seconds
    limit = _Limit(seconds)
    limit.decide = functools.partial(run.deadlines.has_passed, run.now_ms)
    return limit


async def _forward(fut: Any, timeout: Any, *, _to: Any = None) -> Any:
    """Becomes the code of `asyncio.wait_for`, so it can use no global name."""
    return await _to(fut, timeout)


@functools.cache
def track() -> None:
    """Changes `wait_for` in place, because the app may have imported it by name. Code outside roles is not affected."""
    wait_for: Any = asyncio.wait_for
    original = FunctionType(wait_for.__code__, wait_for.__globals__)
    wait_for.__kwdefaults__ = {"_to": lambda fut, timeout: original(fut, _recorded(timeout))}
    wait_for.__code__ = _forward.__code__
    # Python 3.10 lacks it.
    if (timeout := getattr(asyncio, "Timeout", None)) is not None:
        reschedule = timeout.reschedule
        timeout.reschedule = lambda self, when: reschedule(self, when and _recorded(when))
