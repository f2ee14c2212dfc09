"""Decides how long a role that has ended waits for tasks that outlast their cancellation, and lists those that it drops.

A task that drains a queue looks like one that never ends, so the wait is long while a task works, and yet has a limit.
"""

from __future__ import annotations

import asyncio
import contextlib
import json
import math
import time

from ..replay.run import RoleRun
from ..replay.scope import current_run
from ..replay.tasks import RoleTask, TimedWait
from ..steps.step import StepTable
from ..transport import introspection

# With `cancel_grace=0`, a task still needs time to unwind.
_MIN_GRACE_SECONDS = 1.0
_WORKING_PERIODS = 60
_LOOPING_PERIODS = 6
"""For a task that is back at the wait in which it was cancelled, and still runs steps."""
_RESERVED_PERIODS = 1
"""Precede the session's timeout, so that the step of a dropped task can end and the session can still complete."""
_DROPPED = "this task was dropped, because it outlasted the end of its role; protect a cleanup with `ctx.cleanup`"


class Survivors:
    """Gives the role's remaining tasks one grace period at a time. None runs while a cleanup is in flight."""

    def __init__(self, run: RoleRun, steps: StepTable) -> None:
        self._run = run
        self._steps = steps
        self._timer: asyncio.TimerHandle | None = None
        self._has_expired = self._is_closed = self._has_run_step = self._has_worked = False
        self._periods = 0
        self._period_seconds = max(steps.attempts.grace_ms / 1000, _MIN_GRACE_SECONDS)
        self._looping: set[RoleTask] = set()
        self._waits: dict[RoleTask, dict[object, object]] = {}
        """Since the last step or child: the places at which each task has waited, with the first future there."""
        self._idling: set[RoleTask] = set()
        """They have swallowed their cancellation, and go round a loop that only waits for timers."""
        run.tasks.watch_calls(self._follow_call)

    async def outlast_grace(self) -> bool:
        """Waits for the next change among the tasks. Returns whether the grace has ended instead."""
        self._follow_cleanup()
        await self._run.tasks.change()
        has_expired, self._has_expired = self._has_expired, False
        if not has_expired or self._is_cleaning_up():
            return False
        self._periods += 1
        return self._periods >= self._allowed_periods() or self._seconds_left() <= 0

    def close(self) -> None:
        """Ends the wait."""
        self._is_closed = True
        self._run.tasks.watch_calls(None)
        self._follow_cleanup()

    def leave(self) -> None:
        """Names the tasks, and ends them where they wait. Their running steps are listed if they succeed."""
        run = self._run
        tasks = sorted(run.tasks.running, key=lambda it: it.number)
        if not tasks:
            return
        names = list(dict.fromkeys(map(_name, tasks)))
        run.link.log(
            "warning",
            "the role has ended, but these tasks outlast their cancellation and `cancel_grace`, and are dropped: "
            + ", ".join(f"`{name}`" for name in names)
            + "; let them raise `CancelledError`, or protect a cleanup with `ctx.cleanup`",
        )
        # After a crash the role restarts, and its tasks with it.
        for name in names if not run.link.is_closed else ():
            run.link.write(json.dumps({"type": "omitted", "name": name.rpartition("<locals>.")[2], "error": _DROPPED}))
        for step in list(self._steps.pending.values()):
            step.is_left |= not step.call.answer.done()
            step.lose_caller()
        was_closed, run.link.is_closed = run.link.is_closed, True
        for task in tasks:
            run.tasks.running.discard(task)
            # A task that went on would call `ctx` in a loop, which now raises without suspending it.
            with contextlib.suppress(Exception, asyncio.CancelledError):
                task.get_coro().close()  # type: ignore[union-attr, unused-ignore]
            task.add_done_callback(lambda it: it.cancelled() or it.exception())
            task.cancel()
        run.link.is_closed = was_closed

    def _allowed_periods(self) -> int:
        self._observe()
        has_worked, self._has_worked = self._has_worked, False
        idling = {task for task in self._idling if not has_worked and self._is_idle(task)}
        looping = (self._looping | idling) & self._run.tasks.running
        if self._run.link.is_closed or not (self._has_timer() or any(map(self._is_busy, self._run.tasks.running))):
            return 1
        # One that waits for another task or for a signal does no work of its own.
        if any(self._is_busy(task) for task in self._run.tasks.running - looping) or not looping:
            return _WORKING_PERIODS
        return _LOOPING_PERIODS if self._has_run_step else 1

    def _seconds_left(self) -> float:
        """Until a longer wait would risk the timeout of the session or an ancestor."""
        deadline = self._steps.session_deadline
        return math.inf if deadline is None else deadline - _RESERVED_PERIODS * self._period_seconds - time.monotonic()

    def _is_idle(self, task: RoleTask) -> bool:
        """Whether it is still in its loop, or between two of its waits."""
        return not introspection.is_suspended(task) or introspection.wait_of(task).place in self._waits[task] or not self._is_busy(task)

    def _limit(self) -> float:
        """When even a working task is dropped."""
        return time.monotonic() + (_WORKING_PERIODS - self._periods) * self._period_seconds

    def _has_timer(self) -> bool:
        """Whether one of asyncio's fires before the limit, or has fired and is about to wake a task."""
        run = self._run
        is_due = run.tasks.has_set_timer and (run.firings.has_due or run in introspection.runnable(run.loop, current_run))
        return is_due or run in introspection.with_timers(run.loop, current_run, self._limit())

    def _is_busy(self, task: RoleTask) -> bool:
        """Whether a step, a child, a sleep, a thread or I/O may wake it before the limit."""
        if (timed := _timed_wait(task)) is not None and timed.is_sleep and introspection.is_suspended(task):
            return self._has_timer()
        if (end := _end_of_timer(task)) is not None:
            return end <= self._limit() or self._has_timer()
        answers = [*self._run.timers.values(), *(step.call.answer for step in self._steps.pending.values())]
        is_waiting_for_work = introspection.awaited_by(task) in answers or self._run.tasks.waits_for_process(task)
        return is_waiting_for_work or not introspection.is_suspended(task)

    def _observe(self) -> None:
        has_step = any(not step.call.answer.done() for step in self._steps.pending.values())
        self._has_run_step |= has_step
        is_working = has_step or bool(self._run.children.awaited)
        if is_working:
            self._has_worked, self._waits, self._idling = True, {}, set()
        for task in self._run.tasks.running - self._looping:
            cancelled, present = task.rekindle_cancelled_in, introspection.wait_of(task)
            if cancelled is not None and cancelled.place == present.place and cancelled.future is not present.future:
                self._looping.add(task)
            if _only_passes_time(task) and not is_working:
                self._follow_wait(task, present)

    def _follow_wait(self, task: RoleTask, present: introspection.Wait) -> None:
        if self._waits.setdefault(task, {}).setdefault(present.place, present.future) is not present.future:
            self._idling.add(task)

    def _follow_call(self) -> None:
        self._observe()
        self._follow_cleanup()

    def _follow_cleanup(self) -> None:
        needs_timer = not (self._is_closed or self._is_cleaning_up())
        if needs_timer and self._timer is None:
            # The first period is always whole.
            seconds = left if self._periods and 0 < (left := self._seconds_left()) < self._period_seconds else self._period_seconds
            self._timer = self._run.loop.call_later(seconds, self._expire)
        elif not needs_timer and self._timer is not None:
            self._timer.cancel()
            self._timer = None

    def _expire(self) -> None:
        self._timer, self._has_expired = None, True
        self._run.tasks.notify()

    def _is_cleaning_up(self) -> bool:
        run = self._run
        has_requests = bool(run.step_requests) or run.inbox.is_awaited() or not all(it.done() for it in run.timers.values())
        return any(task.is_protected or (task.is_handling and has_requests) for task in run.tasks.running)


async def finish(run: RoleRun, steps: StepTable) -> None:
    """Cancels all tasks, and waits until they have ended or their grace has."""
    if not run.tasks.running:
        return
    with contextlib.closing(Survivors(run, steps)) as survivors:
        for task in run.tasks.running:
            task.cancel()
        while run.tasks.running:
            if await survivors.outlast_grace():
                survivors.leave()


def _only_passes_time(task: RoleTask) -> bool:
    """Whether it sleeps or waits inside a timeout, and handles no exception."""
    timed = _timed_wait(task)
    return not timed.is_handling if timed is not None else _end_of_timer(task) is not None and not task.is_handling


def _timed_wait(task: RoleTask) -> TimedWait | None:
    """The one in which it waits."""
    timed = task.rekindle_timed_wait
    return timed if timed is not None and timed.wait.future is introspection.awaited_by(task) else None


def _end_of_timer(task: RoleTask) -> float | None:
    """That of the `ctx.sleep` in which it waits."""
    awaited = introspection.awaited_by(task)
    return awaited.sleeps_until if isinstance(awaited, introspection.Answer) and not awaited.done() else None


def _name(task: RoleTask) -> str:
    return getattr(task.get_coro(), "__qualname__", task.get_name())
