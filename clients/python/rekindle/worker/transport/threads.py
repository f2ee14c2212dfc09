"""Implements the pool of threads in which synchronous steps run.

Unlike those of `ThreadPoolExecutor`, an idle one ends, and a hung one does not keep the process alive.
"""

from __future__ import annotations

import threading
from asyncio import AbstractEventLoop
from collections import deque
from collections.abc import Callable
from concurrent.futures import Executor, Future
from functools import partial
from queue import Empty, SimpleQueue
from typing import Any, TypeVar

from . import django, introspection

T = TypeVar("T")
Work = Callable[[], None]

_IDLE_SECONDS = 10.0


class DaemonThreads(Executor):
    """Starts threads on demand. The one that was busy last gets the next call, so the others end after a burst.

    A wake-up costs more than a short step, so a thread takes waiting calls until none is left. A call that blocks
    delays no other: each waiting call has a thread that is idle or arriving, and at least one is arriving.
    """

    def __init__(self, limit: int) -> None:
        self._limit = limit
        self._count = 0
        self._arriving = 0
        """The threads that were started or woken, and have yet to look for work."""
        self._is_shut_down = False
        self._lock = threading.RLock()
        self._idle: list[SimpleQueue[None]] = []
        self._waiting: deque[Work] = deque()
        self._unwoken: set[AbstractEventLoop] = set()

    def submit(self, fn: Callable[..., T], /, *args: Any, **kwargs: Any) -> Future[T]:
        """Runs the function in a thread."""
        future: Future[T] = Future()
        self.start(partial(_resolve, future, partial(fn, *args, **kwargs)))
        return future

    def start(self, work: Work) -> None:
        """Like `submit`, for a function that reports its own outcome and does not raise."""
        with self._lock:
            if len(self._waiting) >= len(self._idle) + self._arriving and self._count < self._limit:
                threading.Thread(target=self._work, name="rekindle-step", daemon=True).start()
                self._count += 1
                self._arriving += 1
            self._waiting.append(work)
            if not self._arriving:
                self._wake(1)

    def report(self, loop: AbstractEventLoop, callback: Callable[..., None], *args: Any) -> None:
        """Schedules the callback with which a call ends. While more calls wait, the next thread to arrive wakes the loop."""
        introspection.queue_callback(loop, callback, args)
        with self._lock:
            if self._waiting and self._arriving:
                self._unwoken.add(loop)
                return
            self._unwoken.discard(loop)
        introspection.wake(loop)

    def shutdown(self, wait: bool = True, *, cancel_futures: bool = False) -> None:
        """Ends each thread once it is idle, without waiting for that."""
        with self._lock:
            self._is_shut_down = True
            self._wake(self._count)

    def _wake(self, arriving: int) -> None:
        while self._idle and self._arriving < arriving:
            self._arriving += 1
            self._idle.pop().put(None)

    def _work(self) -> None:
        inbox: SimpleQueue[None] = SimpleQueue()
        while True:
            work = self._arrive(inbox)
            while work is not None:
                django.close_old_connections()
                work()
                del work
                django.close_old_connections()
                with self._lock:
                    work = self._take(inbox)
            if not self._sleep(inbox):
                break
        django.close_connections()

    def _arrive(self, inbox: SimpleQueue[None]) -> Work | None:
        with self._lock:
            self._arriving -= 1
            work = self._take(inbox)
            unwoken, self._unwoken = self._unwoken, set()
        for loop in unwoken:
            introspection.wake(loop)
        return work

    def _take(self, inbox: SimpleQueue[None]) -> Work | None:
        """Returns None if the thread now counts as idle."""
        if not self._waiting:
            self._idle.append(inbox)
            return None
        work = self._waiting.popleft()
        if self._waiting:
            # As many as are busy, so that the threads double in number while calls block or compete for the GIL.
            self._wake(min(len(self._waiting), self._count - len(self._idle) - self._arriving))
        return work

    def _sleep(self, inbox: SimpleQueue[None]) -> bool:
        """Returns whether the thread is arriving. Otherwise it no longer counts, and must end."""
        try:
            inbox.get(timeout=0 if self._is_shut_down else _IDLE_SECONDS)
        except Empty:
            with self._lock:
                if not inbox.empty():
                    inbox.get()
                    return True
                self._idle.remove(inbox)
                if not self._waiting:
                    self._count -= 1
                    return False
                self._arriving += 1
        return True


def _resolve(future: Future[T], function: Callable[[], T]) -> None:
    """Gives the future the function's result or exception."""
    if future.set_running_or_notify_cancel():
        try:
            future.set_result(function())
        except BaseException as error:
            future.set_exception(error)
