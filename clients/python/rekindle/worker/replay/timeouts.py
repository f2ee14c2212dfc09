"""Makes `asyncio.timeout` and `asyncio.wait_for` around steps expire at the same place in every replay.

A replay is faster than the recorded run, so a polling loop would get further before its timeout. When a timeout expires, a
memo therefore stores how many answers and calls it has covered, and a marker follows in the journal.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextvars import Context, ContextVar

from ..transport import introspection
from .run import RoleRun
from .scope import current_run

_POLL_INTERVAL = 0.001
# A task that polls with `asyncio.sleep(0)` never blocks.
_MAX_DEFERRALS = 1000

_enclosing: ContextVar[tuple[Timeout, ...]] = ContextVar("rekindle_timeouts", default=())


class Timeout:
    """One that encloses the code of the current task, and of the tasks that it creates from now on."""

    def __init__(self, run: RoleRun, handle: asyncio.TimerHandle, expire: Callable[[], None]) -> None:
        self._run = run
        self._handle = handle
        self._expire = expire
        self._has_expired = False
        self._key = ""
        """Of its next memo. Empty until it has covered a step."""
        self._start = (0, 0)
        self._target: tuple[int, int] | None = None
        """The numbers of answers and calls at which the recorded one has expired."""
        self._deferrals = 0
        self._context = Context()
        _enclosing.set((*(it for it in _enclosing.get() if it.is_open), self))

    @property
    def is_open(self) -> bool:
        """Whether it may still expire."""
        return not (self._has_expired or self._handle.cancelled())

    @property
    def is_enlisted(self) -> bool:
        """Whether its expiry is recorded."""
        return bool(self._key)

    @property
    def awaits_replay(self) -> bool:
        """Whether it ignores the clock."""
        return self._target is not None

    def enlist(self) -> None:
        """Starts counting, and looks up whether the recorded run has expired from here on."""
        run = self._run
        self._start, self._target = (run.delivered, run.progress.calls), None
        place, version, recorded = run.crossings.name_timeout(), 0, ""
        # Memos never change, but a rollback repeats a place.
        while (known := run.memos.get(f"{place}/{version}")) is not None:
            version, recorded = version + 1, known
        if recorded:
            answers, calls = map(int, recorded.split("/"))
            if run.recorded.answers > answers:
                self._target = run.delivered + answers, run.progress.calls + calls
                run.answer_hooks.append(self._follow)
                run.loop.call_soon(self._poll, context=self._context)
            else:
                run.memos.put(f"{place}/{version}", "")
                version += 1
        self._key = f"{place}/{version}"

    def note_expiry(self) -> None:
        """Precedes its marker."""
        run, self._has_expired = self._run, True
        if self._key and self._target is None:
            run.memos.put(self._key, f"{run.delivered - self._start[0]}/{run.progress.calls - self._start[1]}")

    def _follow(self) -> None:
        if self._target is None or not self.is_open:
            self._run.answer_hooks.remove(self._follow)
        else:
            self._run.loop.call_soon(self._poll, context=self._context)

    def _poll(self) -> None:
        run = self._run
        if self._target is None or not self.is_open or run.delivered < self._target[0] or run.link.is_closed:
            return
        is_busy = run in introspection.runnable(run.loop, current_run)
        if is_busy and self._deferrals < _MAX_DEFERRALS:
            self._deferrals += 1
            run.loop.call_soon(self._poll, context=self._context)
        elif run.progress.calls < self._target[1]:
            run.loop.call_later(_POLL_INTERVAL, self._poll, context=self._context)
        else:
            self._handle.cancel()
            self._expire()


def enlist(run: RoleRun, is_new_round: bool = False) -> None:
    """Is called before a step, and after each `ctx.checkpoint`, where a restored role would have a new timeout."""
    if run.rules.records_timeouts:
        for timeout in _enclosing.get():
            if timeout.is_open and (is_new_round or not timeout.is_enlisted):
                timeout.enlist()
