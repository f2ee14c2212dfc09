"""Tracks the lease of one connection to an agent: an attached worker's time-limited permission to run steps. When a permission ends, this
module cancels its async steps and lets no further step start.
"""

from __future__ import annotations

import asyncio
import math
import time
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any, TypeVar

from ...errors import Aborted
from . import loops, real_time

T = TypeVar("T")

_MARGIN_FRACTION = 0.2
"""This part of the lease is the time that cancelled steps have to end."""

# `time.monotonic` stops while the machine is suspended, except on Windows.
_CLOCK = getattr(time, "CLOCK_BOOTTIME", getattr(time, "CLOCK_MONOTONIC", None))
now: Callable[[], float] = real_time.monotonic if _CLOCK is None else partial(real_time.unhooked.clock_gettime, _CLOCK)


class Fence:
    """Every step's code runs through one. Any thread may call any method.

    A step is listed before it checks the fence, so none starts after the fence has ended with nothing running.
    """

    def __init__(self, loop: asyncio.AbstractEventLoop | None) -> None:
        """`loop` runs the async steps, by default that of the roles."""
        self.has_ended = False
        self.has_started = False
        self.loop = loop
        # An empty dict is a third of the size of a set, and each attempt has a fence.
        self._threads: dict[object, None] = {}
        self._tasks: dict[asyncio.Task[Any], None] = {}

    @property
    def deadline(self) -> float:
        """When it ends by itself."""
        raise NotImplementedError

    @property
    def is_running(self) -> bool:
        """Whether code that it has admitted has not ended."""
        return bool(self._threads or self._tasks)

    def is_valid(self) -> bool:
        """Ends the fence if its deadline has passed, as it has when a frozen process continues."""
        if now() >= self.deadline:
            self.end()
        return not self.has_ended

    def end(self) -> None:
        """Cancels the async steps, and lets no further step start."""
        if not self.has_ended:
            self.has_ended = True
            for task in self._tasks.copy():
                loops.post(task.get_loop(), task.cancel)

    def call(self, body: Callable[[], T]) -> T:
        """Runs a synchronous step in the calling thread."""
        token = object()
        self._threads[token] = None
        try:
            if not self.is_valid():
                raise Aborted
            self.has_started = True
            return body()
        finally:
            del self._threads[token]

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

    def start_on(self, loop: asyncio.AbstractEventLoop, body: Callable[[], Awaitable[Any]], on_end: loops.OnEnd) -> loops.Guest:
        """Like `wait` for a step on another loop, without a task on this one."""

        def finish(value: Any, error: BaseException | None) -> None:
            if isinstance(error, loops.Interrupted):
                self.end()
            on_end(value, error)

        return loops.Guest(loop, partial(self._guard, body), finish)

    async def _guard(self, body: Callable[[], Awaitable[T]]) -> T:
        task = asyncio.current_task()
        assert task is not None
        self._tasks[task] = None
        try:
            if not self.is_valid():
                raise Aborted
            self.has_started = True
            return await body()
        finally:
            self._tasks.pop(task, None)


class Lease(Fence):
    """Lets attempts begin. It also fences those without a grant, which end with their connection."""

    def __init__(self, seconds: float, requested: float, loop: asyncio.AbstractEventLoop | None) -> None:
        """With 0 seconds it never expires."""
        super().__init__(loop)
        self.seconds = seconds
        self.margin = seconds * _MARGIN_FRACTION
        self.contact = requested
        """When the last request was sent that the agent has answered."""
        self.grants: set[Fence] = set()
        """The attempts that this connection has begun or reclaimed, until their code has ended."""

    @property
    def deadline(self) -> float:
        """When it ends unless it is extended."""
        return self.contact + self.seconds - self.margin if self.seconds else math.inf

    def is_settled(self) -> bool:
        """Whether no step runs, now or later."""
        return self.has_ended and not self.is_running and all(it.has_ended and not it.is_running for it in self.grants.copy())

    def extend(self, requested: float) -> None:
        """Applies the answer to a renewal that was sent at this time."""
        self.contact = max(self.contact, requested)
