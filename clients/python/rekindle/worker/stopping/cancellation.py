"""Brings a session's cancellation to each task of a role once, because a second one would interrupt its cleanup."""

from __future__ import annotations

from collections.abc import Collection

from ..replay.tasks import RoleTask
from ..transport import introspection
from ..transport.introspection import Answer


class Cancellation:
    """The role's own task is cancelled first, and asyncio passes that on through `gather` and task groups.

    Args:
        tasks: The role's other tasks.
        answers: The calls that were pending, and that the agent will no longer answer.
    """

    def __init__(self, tasks: Collection[RoleTask], answers: list[Answer]) -> None:
        self._tasks = tasks
        self._answers = answers
        self._queued = [task for task in tasks if introspection.waits_for_primitive(task)]
        self._next_in_turn = [task for task in self._queued if introspection.waits_for_turn(task)]
        self._reached: list[RoleTask] = []
        self.has_spread = False

    def spread(self) -> None:
        """Cancels the calls that asyncio has not reached. All tasks must be blocked."""
        pending = set(self._answers)
        self._reached = [it for it in self._tasks if it.was_cancelled or introspection.awaited_by(it) in pending]
        # The other queued tasks wait until the role has ended, because its cleanup may need a queue's consumer.
        self._cancel(self._next_in_turn)
        for answer in self._answers:
            answer.cancel()
        self.has_spread = True

    def cancel_queued(self) -> None:
        """Cancels the tasks that waited for a lock or a queue. They would otherwise start work as others release it."""
        self._cancel(self._queued)

    def _cancel(self, tasks: list[RoleTask]) -> None:
        for task in tasks:
            if not task.was_cancelled:
                task.cancel()
                self._reached.append(task)

    def is_cleaning_up(self) -> bool:
        """Whether a task that was cancelled has yet to end."""
        return not all(task.done() for task in self._reached)
