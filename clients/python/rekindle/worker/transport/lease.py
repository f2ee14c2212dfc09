"""An attached worker's permission to run steps for one connection."""

from __future__ import annotations

import asyncio
import math
import time
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any, TypeVar

from ...errors import Aborted
from . import loops

T = TypeVar("T")

_USED_FRACTION = 0.8
"""The rest of the lease is the time that cancelled steps have to end."""

# Linux's monotonic clock stops while the machine is suspended.
now: Callable[[], float] = (
    partial(time.clock_gettime, time.CLOCK_BOOTTIME) if hasattr(time, "CLOCK_BOOTTIME") else time.monotonic
)


class Lease:
    """Every step's code runs through it. Any thread may call any method.

    A step is listed before it checks the lease, so none starts after `is_settled` was true.
    """

    def __init__(self, seconds: float, requested: float, loop: asyncio.AbstractEventLoop | None) -> None:
        """With 0 seconds it never expires. `loop` runs the async steps, by default that of the roles."""
        self.seconds = seconds
        self.deadline = requested + seconds * _USED_FRACTION if seconds else math.inf
        self.has_ended = False
        self.loop = loop
        self._threads: set[object] = set()
        self._tasks: set[asyncio.Task[Any]] = set()

    @property
    def running_steps(self) -> int:
        """How many steps' code has not ended."""
        return len(self._threads) + len(self._tasks)

    def is_settled(self) -> bool:
        """Whether no step runs, now or later."""
        return self.has_ended and not self.running_steps

    def is_valid(self) -> bool:
        """Ends the lease if its deadline has passed, as it has when a frozen process continues."""
        if now() >= self.deadline:
            self.end()
        return not self.has_ended

    def extend(self, requested: float) -> None:
        """Applies the answer to a renewal that was sent at this time."""
        self.deadline = max(self.deadline, requested + self.seconds * _USED_FRACTION)

    def end(self) -> None:
        """Cancels the async steps, and lets no further step start."""
        if not self.has_ended:
            self.has_ended = True
            for task in self._tasks.copy():
                loops.post(task.get_loop(), task.cancel)

    def call(self, body: Callable[[], T]) -> T:
        """Runs a synchronous step in the calling thread."""
        self._threads.add(token := object())
        try:
            if not self.is_valid():
                raise Aborted
            return body()
        finally:
            self._threads.discard(token)

    async def wait(self, body: Callable[[], Awaitable[T]]) -> T:
        """Runs an async step."""
        if self.loop is None:
            return await self._guard(body)
        try:
            return await loops.run_on(self.loop, partial(self._guard, body))
        except loops.Interrupted:
            # The step has not failed. It is interrupted, as by a crash.
            self.end()
            raise

    async def _guard(self, body: Callable[[], Awaitable[T]]) -> T:
        task = asyncio.current_task()
        assert task is not None
        self._tasks.add(task)
        try:
            if not self.is_valid():
                raise Aborted
            return await body()
        finally:
            self._tasks.discard(task)
