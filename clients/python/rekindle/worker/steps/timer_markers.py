"""Makes a replay wait for a timer of asyncio that cancelled a call of the context, as in `asyncio.wait_for`.

A replay answers at once, so the call would beat the timer. The cancellation therefore adds a step that does nothing to
the journal. The agent withholds the later answers until the replay requests that step, which it does when the same
timer has fired again. If the replay goes another way, the agent stops it with the step's name, which holds the line.

This applies where the agent records no firings: in a journal that has such steps, and in roles
that vote, are spread or are nondeterministic.
"""

from __future__ import annotations

import asyncio
import contextvars
import sys
from collections.abc import Callable
from functools import partial
from types import FrameType
from typing import Any

from ..replay import places
from ..replay.run import RoleRun
from ..replay.scope import current_run
from ..replay.timeouts import Timeout
from ..transport import introspection
from .call import Call
from .step import Step, StepTable

# A task that polls with `asyncio.sleep(0)` never stops reacting.
_MAX_DEFERRALS = 100


def set_timer(
    run: RoleRun, original: Callable[..., asyncio.TimerHandle], when: float, call: tuple[Any, ...], context: contextvars.Context | None
) -> asyncio.TimerHandle:
    """Does the work of `loop.call_at`. `call` is the callback with its arguments."""
    schedule = partial(original, when, context=context)
    timer = _Timer(run, partial(call[0], *call[1:]), schedule)
    handle = timer.handle = schedule(timer)
    if run.rules.records_timeouts and _sets_timeout():
        timer.timeout = Timeout(run, handle, partial(contextvars.copy_context().run, timer.expire))
    return handle


def _sets_timeout() -> bool:
    """Whether `asyncio.timeout` or `asyncio.wait_for` has called the `call_at` that calls `set_timer`."""
    frame: FrameType | None = sys._getframe(3)
    if frame is not None and frame.f_code.co_name == "call_later":
        frame = frame.f_back
    module = frame and frame.f_globals.get("__name__")
    return frame is not None and (module == "asyncio.timeouts" or (module, frame.f_code.co_name) == ("asyncio.tasks", "wait_for"))


class _Timer:
    """Like an answer, it waits until the role has reacted to the last one, so that its place in the journal is certain."""

    def __init__(self, run: RoleRun, callback: Callable[[], object], schedule: Callable[..., asyncio.TimerHandle]) -> None:
        self._run = run
        self._place = places.caller()
        self._callback = callback
        self._schedule = schedule
        self._delivered = run.delivered
        self._deferrals = 0
        self.handle: asyncio.TimerHandle | None = None
        self.timeout: Timeout | None = None

    def __call__(self) -> None:
        run, handle, self.handle = self._run, self.handle, None
        if handle is None or handle.cancelled() or (self.timeout is not None and self.timeout.awaits_replay):
            return
        is_woken = introspection.is_woken(run.loop, current_run)
        # Timers that are due together share a marker.
        follows_answer = run.delivered > self._delivered and run.tasks.woken_by_timer is None
        if is_woken and follows_answer and self._deferrals < _MAX_DEFERRALS:
            self._deferrals, self.handle = self._deferrals + 1, handle
            self._schedule(self)
            return
        self.expire(is_woken)

    def expire(self, is_woken: bool = False) -> None:
        """Runs the callback. While the role is still reacting to an answer, a cancellation is the answer's doing."""
        run, timeout = self._run, self.timeout
        if timeout is not None:
            timeout.note_expiry()
        if timeout is not None and timeout.is_enlisted and run.tasks.record_timer is not None and not run.link.is_closed:
            run.tasks.is_concurrent = True
            run.tasks.record_timer(self._place or "a task of the role", False)
        elif run.has_requests() and not is_woken:
            run.tasks.is_concurrent = True
            run.tasks.woken_by_timer = self._place or "a task of the role"
        self._callback()


def comes_first(run: RoleRun) -> bool:
    """Whether the replay's next answer waits for a timer. If an edit has removed that, the agent stops the replay at its marker."""
    return run.recorded.answers > 0 and run.crossings.awaits_marker() and run in introspection.with_timers(run.loop, current_run)


def record_cancellation(run: RoleRun, steps: StepTable, place: str, delays_replay: bool) -> None:
    """Adds the step."""
    if delays_replay:
        run.link.warn_once(
            f"{place}: a timer of asyncio cancelled a call of `ctx`, so each replay has to wait for that timer again; "
            "use `ctx.sleep`, or the `timeout=` of `ctx.receive`, `ctx.step` or `ctx.call`"
        )
    name = f"asyncio timer at {place} cancels a ctx call"
    call = Call(run, run.progress.key("asyncio-timer"), name, _nothing)
    call.idempotent = call.readonly = call.is_marker = True
    Step(steps, call).abandon()
    run.crossings.note_marker(run.link.last_request)


async def _nothing() -> None:
    pass
