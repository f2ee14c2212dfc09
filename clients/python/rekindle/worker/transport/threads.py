"""Threads for synchronous steps.

Unlike those of `ThreadPoolExecutor`, an idle one ends, and a hung one does not keep the process alive.
"""

from __future__ import annotations

import threading
from collections import deque
from collections.abc import Callable
from concurrent.futures import Executor, Future
from functools import partial
from queue import Empty, SimpleQueue
from typing import Any, TypeVar

from . import django

T = TypeVar("T")
Work = Callable[[], None]

_IDLE_SECONDS = 10.0


class DaemonThreads(Executor):
    """Starts threads on demand. The one that was busy last gets the next call, so the others end after a burst."""

    def __init__(self, limit: int) -> None:
        self._limit = limit
        self._count = 0
        self._is_shut_down = False
        self._lock = threading.RLock()
        self._idle: list[SimpleQueue[Work | None]] = []
        self._waiting: deque[Work] = deque()

    def submit(self, fn: Callable[..., T], /, *args: Any, **kwargs: Any) -> Future[T]:
        """Runs the function in a thread."""
        future: Future[T] = Future()
        self.start(partial(_resolve, future, partial(fn, *args, **kwargs)))
        return future

    def start(self, work: Work) -> None:
        """Like `submit`, for a function that reports its own outcome and does not raise."""
        with self._lock:
            if self._idle:
                self._idle.pop().put(work)
                return
            if self._count < self._limit:
                threading.Thread(target=self._work, name="rekindle-step", daemon=True).start()
                self._count += 1
            self._waiting.append(work)

    def shutdown(self, wait: bool = True, *, cancel_futures: bool = False) -> None:
        """Ends each thread once it is idle, without waiting for that."""
        with self._lock:
            self._is_shut_down = True
            while self._idle:
                self._idle.pop().put(None)
                self._count -= 1

    def _work(self) -> None:
        inbox: SimpleQueue[Work | None] = SimpleQueue()
        while (work := self._next(inbox)) is not None:
            django.close_old_connections()
            work()
            del work
            django.close_old_connections()
        django.close_connections()

    def _next(self, inbox: SimpleQueue[Work | None]) -> Work | None:
        """Returns None if the thread no longer counts, and must end."""
        with self._lock:
            if self._waiting:
                return self._waiting.popleft()
            self._idle.append(inbox)
            timeout = 0 if self._is_shut_down else _IDLE_SECONDS
        try:
            return inbox.get(timeout=timeout)
        except Empty:
            with self._lock:
                if not inbox.empty():
                    return inbox.get()
                self._idle.remove(inbox)
                self._count -= 1
                return None


def _resolve(future: Future[T], function: Callable[[], T]) -> None:
    """Gives the future the function's result or exception."""
    if future.set_running_or_notify_cancel():
        try:
            future.set_result(function())
        except BaseException as error:
            future.set_exception(error)
