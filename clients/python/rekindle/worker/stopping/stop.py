"""Cancels a role's main task when its session is cancelled or fails, as `asyncio.run` would on Ctrl-C."""

from __future__ import annotations

import asyncio
import contextlib
import json
from typing import Any

from ...errors import leaves, summary
from ...masking import masked
from ..replay.run import RoleRun
from ..replay.tasks import RoleTask
from ..steps.step import StepTable
from ..transport import introspection
from .survivors import Survivors


class Stop:
    """Cancels the role's own task once. asyncio passes that on through `gather` and task groups."""

    def __init__(self, run: RoleRun, main: asyncio.Task[Any] | None, reason: str) -> None:
        self._run = run
        self.reason = reason
        self._tasks = list(run.tasks.running)
        run.tasks.are_ending = True
        for task in self._tasks:
            task.was_cancelled = False
        if main is not None:
            main.cancel(reason)
        # Credit arrives outside the recorded order, so it must not let a waiting call through in the meantime.
        for turn in run.credit.waiters:
            turn.cancel()
        self._receives = run.mailbox.clear()
        self._children = run.children.unprotected()

    def spread(self) -> None:
        """Cancels the tasks that still wait for messages, which no longer come, or for children, which are being cancelled.

        All tasks must be blocked.
        """
        ended = {*self._receives, *self._children}
        for task in sorted(self._run.tasks.running, key=lambda it: it.number):
            if introspection.awaited_by(task) in ended:
                task.cancel(self.reason)
        for answer in self._receives:
            answer.cancel()

    def list_failures(self, failure: BaseException | None, raised: list[tuple[Exception, str]]) -> None:
        """Reports the errors that have ended the role or a cancelled task. `gather` drops all but its first."""
        ended = (it for it in self._tasks if it.was_cancelled and it.done() and not it.cancelled())
        errors = (error for error in (failure, *(task.exception() for task in ended)) if error is not None)
        names = {id(error): name for error, name in raised}
        found = {names.get(id(it), "cleanup"): it for error in errors for it in leaves(error) if isinstance(it, Exception)}
        for name, error in sorted(found.items(), key=lambda item: item[0]):
            self._run.link.write(json.dumps({"type": "omitted", "name": name, "error": masked(summary(error))}))


async def end_tasks(run: RoleRun, steps: StepTable, reason: str | None) -> None:
    """Waits for the tasks that outlive the role's function. Each is cancelled once, unless it is a shielded cleanup.

    One that is already unwinding is cancelled only once `Survivors` no longer waits for it.
    """
    tasks, told = run.tasks, set[RoleTask]()
    tasks.are_ending, spares_unwinding = True, True
    if not tasks.running:
        return
    with contextlib.closing(Survivors(run, steps)) as survivors:
        while tasks.running:
            others = [it for it in tasks.running - told if not _is_protected(run, it)]
            unwanted = [it for it in others if not (spares_unwinding and (_is_cleaning_up(it) or _is_cleaning_up(it.creator)))]
            # If a member of a task group came first, its group would cancel it again inside its `finally`.
            for task in sorted(unwanted, key=lambda it: it.number):
                task.cancel(reason)
            told.update(unwanted)
            if await survivors.outlast_grace():
                if not spares_unwinding or tasks.running <= told:
                    survivors.leave()
                spares_unwinding = False


def _is_protected(run: RoleRun, task: RoleTask) -> bool:
    """A shield around a bare wait for a signal only keeps that wait open, as for a reminder loop."""
    awaited = introspection.awaited_by(task)
    only_listens = not task.has_effects and any(it.answer is awaited for it in run.inbox.listens.values())
    return task.is_cleanup or (task.is_protected and not only_listens)


def _is_cleaning_up(task: RoleTask | None) -> bool:
    """`asyncio.timeout` takes its own cancellation back, from Python 3.11 on."""
    return task is not None and not task.done() and task.was_cancelled and bool(getattr(task, "cancelling", lambda: 1)())
