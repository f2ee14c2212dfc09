"""The roles' loop saves system calls, but must miss neither another thread's callback nor its I/O."""

import asyncio
import math
import os
import selectors
import socket
import threading
from concurrent.futures import ThreadPoolExecutor
from queue import SimpleQueue

import pytest

from rekindle.worker.diagnostics.mistakes import WorkerLoop
from rekindle.worker.transport import selector
from tools.cluster import TIMEOUT


@pytest.fixture(params=["with eventfd", "without"])
def loop(request, monkeypatch):
    if request.param == "without":
        monkeypatch.delattr(os, "eventfd", raising=False)
    loop = WorkerLoop(selector.WatchedSelector())
    thread = threading.Thread(target=loop.run_forever, daemon=True)
    thread.start()
    yield loop
    loop.call_soon_threadsafe(loop.stop)
    thread.join(TIMEOUT)
    loop.close()


def test_every_callback_of_other_threads_runs(loop):
    def echo(number):
        answer = SimpleQueue()
        loop.call_soon_threadsafe(answer.put, number)
        return answer.get(timeout=TIMEOUT)

    with ThreadPoolExecutor(2) as threads:
        assert list(threads.map(echo, range(1000))) == list(range(1000))


@pytest.mark.parametrize("wait", [lambda it: it.select(), lambda it: it.wait_for_input(0, None)], ids=["select", "input"])
def test_a_wake_up_just_before_a_wait_ends_it(wait):
    with selector.WatchedSelector() as watched:
        watched.wake()
        thread = threading.Thread(target=wait, args=[watched], daemon=True)
        thread.start()
        thread.join(TIMEOUT)
        assert watched.iterations == 1


def test_a_task_that_never_waits_does_not_keep_input_from_another(loop):
    async def spin(near, far):
        near.setblocking(False)
        reading = asyncio.create_task(loop.sock_recv(near, 1))
        await asyncio.sleep(0)
        far.send(b"x")
        while not reading.done():
            await asyncio.sleep(0)
        return reading.result()

    near, far = socket.socketpair()
    with near, far:
        assert asyncio.run_coroutine_threadsafe(spin(near, far), loop).result(TIMEOUT) == b"x"


def test_a_busy_loop_polls_once_per_interval_and_still_shows_progress(monkeypatch):
    monkeypatch.setattr(selector, "_BUSY_POLL_INTERVAL", math.inf)
    near, far = socket.socketpair()
    with near, far, selector.WatchedSelector() as watched:
        watched.register(near, selectors.EVENT_WRITE)
        assert [len(watched.select(timeout)) for timeout in (0, 0, 0, None)] == [1, 0, 0, 1]
        assert watched.iterations == 4
