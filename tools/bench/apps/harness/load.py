"""Runs numbered jobs against the cluster from several client processes."""

import asyncio
import functools
import multiprocessing
import time
from collections.abc import Awaitable, Callable
from concurrent.futures import ProcessPoolExecutor
from multiprocessing.sharedctypes import Synchronized
from typing import TypeVar

import rekindle

from harness import processes
from harness.cluster import Cluster

T = TypeVar("T")
Job = Callable[[rekindle.AsyncClient, int], Awaitable[T]]

STALL_TIMEOUT = 150
_REPORT_INTERVAL = 10
_next_number: "Synchronized[int]"


class Clients:
    def __init__(self, cluster: Cluster, count: int) -> None:
        context = multiprocessing.get_context("spawn")
        self._cluster = cluster
        self._count = count
        self._next_number: Synchronized[int] = context.Value("q", 0)
        self._pool = ProcessPoolExecutor(count, context, _initialise, (self._next_number,))

    @property
    def next_number(self) -> int:
        """The lowest number whose job has not begun."""
        return self._next_number.value

    def close(self) -> None:
        """Ends the processes and releases their semaphores."""
        self._pool.shutdown()
        del self._pool, self._next_number

    async def run(self, name: str, job: Job[T], numbers: range, concurrency: int, seconds: float = 1e9) -> dict[int, T]:
        """Runs a job for each number in order, but begins none after `seconds`. Returns the results by number."""
        self._next_number.value = numbers.start
        lanes = max(concurrency // self._count, 1)
        run_share = functools.partial(_run_share, job, await self._cluster.endpoints(), numbers.stop, lanes, seconds)
        shares = [asyncio.wrap_future(self._pool.submit(run_share)) for _ in range(self._count)]
        started = advanced = time.monotonic()
        reached = numbers.start
        while True:
            done, pending = await asyncio.wait(shares, timeout=_REPORT_INTERVAL, return_when=asyncio.FIRST_EXCEPTION)
            self._cluster.require_running()
            results = [share.result() for share in done]
            if not pending:
                return {number: result for share in results for number, result in share.items()}
            now = time.monotonic()
            if self.next_number > reached:
                reached, advanced = self.next_number, now
            if now - advanced > STALL_TIMEOUT:
                raise TimeoutError(f"{name}: no progress for {STALL_TIMEOUT} s")
            print(f"  {name}: {reached - numbers.start:,} of {len(numbers):,} begun after {now - started:.0f} s")


class Meter:
    """Measures what sessions cost from its creation on."""

    def __init__(self, cluster: Cluster, log_index: int) -> None:
        self._cluster = cluster
        self._log_index = log_index
        self._cpu = processes.cpu_seconds()
        self._started = time.monotonic()

    async def report(self, name: str, sessions: int) -> None:
        seconds = time.monotonic() - self._started
        cpu = processes.growth(self._cpu, processes.cpu_seconds(), 1000 / sessions)
        entries = (await self._cluster.progress() - self._log_index) / sessions
        print(f"{name}: {sessions:,} sessions in {seconds:.1f} s, {sessions / seconds:,.0f} per second")
        print(f"{name}: per session {entries:.2f} log entries and {processes.describe(cpu, 'ms of CPU')}")


def _initialise(next_number: "Synchronized[int]") -> None:
    global _next_number
    _next_number = next_number


def _run_share(job: Job[T], endpoints: list[str], stop: int, lanes: int, seconds: float) -> dict[int, T]:
    results: dict[int, T] = {}
    deadline = time.monotonic() + seconds

    async def lane(client: rekindle.AsyncClient) -> None:
        while time.monotonic() < deadline:
            with _next_number.get_lock():
                if (number := _next_number.value) >= stop:
                    return
                _next_number.value = number + 1
            results[number] = await job(client, number)

    async def main() -> None:
        async with rekindle.AsyncClient(endpoints, timeout=120) as client:
            await asyncio.gather(*(lane(client) for _ in range(lanes)))

    try:
        asyncio.run(main())
    except Exception as error:
        # Not every exception can be unpickled in the parent.
        raise RuntimeError(f"a client failed: {error!r}") from error
    return results
