"""Runs a coroutine on the event loop of another thread."""

from __future__ import annotations

import asyncio
import contextlib
import threading
from collections.abc import Awaitable, Callable
from contextvars import Context, copy_context
from typing import Generic, TypeVar

T = TypeVar("T")


class Interrupted(asyncio.CancelledError):
    """The other loop is closed, or has cancelled its tasks, as `asyncio.run` does when it ends."""


def post(loop: asyncio.AbstractEventLoop, callback: Callable[[], object]) -> bool:
    """Schedules a callback from any thread, in a copy of the current context. Returns False if the loop is closed."""
    with contextlib.suppress(RuntimeError):
        loop.call_soon_threadsafe(callback)
        return True
    return False


async def run_on(loop: asyncio.AbstractEventLoop, body: Callable[[], Awaitable[T]]) -> T:
    """Like `await body()`: a cancellation is passed on, and this call ends only when the coroutine has."""
    return await _Guest(loop, body).wait()


class _Batch:
    """The callbacks that one iteration of a loop posts to another. Each wake-up would also pass the GIL back and forth."""

    _open = threading.local()

    def __init__(self, source: asyncio.AbstractEventLoop, target: asyncio.AbstractEventLoop) -> None:
        self._route = (source, target)
        self._entries: list[tuple[Context, Callable[[], None], Callable[[], None] | None]] = []
        source.call_soon(self._send, context=Context())

    @classmethod
    def add(cls, target: asyncio.AbstractEventLoop, callback: Callable[[], None], on_closed: Callable[[], None] | None = None) -> None:
        """The target runs the callbacks in order. If it is closed, the current loop calls `on_closed` instead."""
        route = (asyncio.get_running_loop(), target)
        batch = getattr(cls._open, "batch", None)
        if batch is None or batch._route != route:
            batch = cls._open.batch = cls(*route)
        batch._entries.append((copy_context(), callback, on_closed))

    def _send(self) -> None:
        self._open.batch = None
        if not post(self._route[1], self._run):
            for *_, on_closed in self._entries:
                if on_closed is not None:
                    on_closed()

    def _run(self) -> None:
        for context, callback, _ in self._entries:
            context.run(callback)


class _Guest(Generic[T]):
    _value: T

    def __init__(self, loop: asyncio.AbstractEventLoop, body: Callable[[], Awaitable[T]]) -> None:
        self._loop = loop
        self._body = body
        self._home = asyncio.get_running_loop()
        self._waiter = self._home.create_future()
        self._has_ended = False
        self._is_cancelled = False
        self._error: BaseException | None = Interrupted()

    async def wait(self) -> T:
        _Batch.add(self._loop, self._start, self._end)
        while not self._has_ended:
            try:
                await self._waiter
            except asyncio.CancelledError:
                self._is_cancelled, self._waiter = True, self._home.create_future()
                _Batch.add(self._loop, self._cancel, self._end)
        if self._error is None:
            return self._value
        raise asyncio.CancelledError if self._is_cancelled and isinstance(self._error, Interrupted) else self._error

    def _start(self) -> None:
        self._task: asyncio.Task[None] = asyncio.Task(self._run(), loop=self._loop)
        self._task.add_done_callback(self._on_done)

    def _cancel(self) -> None:
        self._task.cancel()

    def _on_done(self, _task: object) -> None:
        post(self._home, self._end)

    async def _run(self) -> None:
        try:
            self._value, self._error = await self._body(), None
        except (GeneratorExit, KeyboardInterrupt):
            raise
        except asyncio.CancelledError as error:
            # Without a request to cancel the task, the coroutine has raised this itself. Python 3.10 cannot tell.
            if not getattr(self._task, "cancelling", int)():
                self._error = error
        except BaseException as error:
            self._error = error
        else:
            self._task.remove_done_callback(self._on_done)
            _Batch.add(self._home, self._end)

    def _end(self) -> None:
        self._has_ended = True
        if not self._waiter.done():
            self._waiter.set_result(None)
