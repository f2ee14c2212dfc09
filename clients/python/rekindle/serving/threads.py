"""Threads for synchronous steps. Unlike those of `ThreadPoolExecutor`, a hung one does not keep the process alive."""

from __future__ import annotations

import threading
from collections.abc import Callable
from concurrent.futures import Executor, Future
from functools import partial
from queue import SimpleQueue
from typing import Any, TypeVar

T = TypeVar("T")


class DaemonThreads(Executor):
    """Starts threads on demand."""

    def __init__(self, limit: int) -> None:
        self._limit = limit
        self._count = 0
        self._idle: list[None] = []
        self._calls: SimpleQueue[Callable[[], None] | None] = SimpleQueue()

    def submit(self, fn: Callable[..., T], /, *args: Any, **kwargs: Any) -> Future[T]:
        """Runs the function in a thread."""
        try:
            self._idle.pop()
        except IndexError:
            if self._count < self._limit:
                threading.Thread(target=self._work, name="rekindle-step", daemon=True).start()
                self._count += 1
        future: Future[T] = Future()
        self._calls.put(partial(_resolve, future, partial(fn, *args, **kwargs)))
        return future

    def shutdown(self, wait: bool = True, *, cancel_futures: bool = False) -> None:
        """Ends each thread once it is idle, without waiting for that."""
        for _ in range(self._count):
            self._calls.put(None)

    def _work(self) -> None:
        while (call := self._calls.get()) is not None:
            call()
            del call
            self._idle.append(None)


def _resolve(future: Future[T], function: Callable[[], T]) -> None:
    """Gives the future the function's result or exception."""
    if future.set_running_or_notify_cancel():
        try:
            future.set_result(function())
        except BaseException as error:
            future.set_exception(error)
