"""Limits how long a role that has ended waits for tasks that ignore their cancellation."""

from __future__ import annotations

import asyncio
import contextlib

from ..replay.run import RoleRun
from ..replay.tasks import RoleTask
from ..steps.step import StepTable

# With `cancel_grace=0`, a task still needs time to unwind.
_MIN_GRACE_SECONDS = 1.0


class Survivors:
    """Gives the role's remaining tasks one grace period at a time. None runs while a cleanup is in flight."""

    def __init__(self, run: RoleRun, steps: StepTable) -> None:
        self._run = run
        self._steps = steps
        self._timer: asyncio.TimerHandle | None = None
        self._has_expired = self._is_closed = False
        run.tasks.watch_calls(self._follow_cleanup)

    async def outlast_grace(self) -> bool:
        """Waits for the next change among the tasks. Returns whether the grace has ended instead."""
        self._follow_cleanup()
        await self._run.tasks.change()
        has_expired, self._has_expired = self._has_expired, False
        return has_expired and not self._is_cleaning_up()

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
        names = ", ".join(f"`{name}`" for name in dict.fromkeys(map(_name, tasks)))
        run.link.log(
            "warning",
            f"the role has ended, but these tasks outlast their cancellation and `cancel_grace`, and are dropped: {names}; "
            "let them raise `CancelledError`, or protect a cleanup with `ctx.cleanup`",
        )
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

    def _follow_cleanup(self) -> None:
        needs_timer = not (self._is_closed or self._is_cleaning_up())
        if needs_timer and self._timer is None:
            self._timer = self._run.loop.call_later(max(self._steps.attempts.grace_ms / 1000, _MIN_GRACE_SECONDS), self._expire)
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


def _name(task: RoleTask) -> str:
    return getattr(task.get_coro(), "__qualname__", task.get_name())
