"""Makes the order of a role's tasks the same on replay.

asyncio keeps tasks in sets: in `wait`, `as_completed` and `TaskGroup`. A set is ordered by hashes, which by default are
memory addresses.
"""

from __future__ import annotations

import asyncio
import functools
from typing import Any

from .scope import current_instance


class RoleTask(asyncio.Task[Any]):
    """A task whose hash depends only on the role's position when it created the task."""

    was_cancelled = False

    def __init__(self, coroutine: Any, hash: int, **options: Any) -> None:
        self._hash = hash
        super().__init__(coroutine, **options)

    def __hash__(self) -> int:
        return self._hash

    def cancel(self, msg: Any = None) -> bool:
        """Python 3.10 has no `cancelling`, so the task keeps its own record."""
        self.was_cancelled = True
        return super().cancel(msg)


def create(loop: asyncio.AbstractEventLoop, coroutine: Any, **options: Any) -> asyncio.Task[Any]:
    """The task factory of a host's loop."""
    instance = current_instance.get()
    if instance is None:
        return asyncio.Task(coroutine, loop=loop, **options)
    task = RoleTask(coroutine, instance.progress.task_hash(), loop=loop, **options)
    instance.adopt(task)
    return task


@functools.cache
def order_as_completed() -> None:
    """Makes `asyncio.as_completed` start a role's coroutines in the given order. Other callers are not affected.

    The original starts them in the order of their addresses, so steps with one key would swap results on replay.
    """
    original = asyncio.as_completed

    @functools.wraps(original)
    def as_completed(fs: Any, **options: Any) -> Any:
        instance = current_instance.get()
        if instance is not None and not asyncio.isfuture(fs) and not asyncio.iscoroutine(fs):
            fs = [asyncio.ensure_future(awaitable) for awaitable in dict.fromkeys(fs)]
            instance.awaits_foreign_futures |= not all(isinstance(future, RoleTask) for future in fs)
        return original(fs, **options)

    vars(asyncio)["as_completed"] = as_completed
