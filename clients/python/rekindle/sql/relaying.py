"""Implements `relay` and `flush`, which start the sessions that wait in the outbox table: continuously in the background, or once."""

from __future__ import annotations

import asyncio
import contextlib
import logging
import threading
from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING, Any, overload

from sqlalchemy import Engine

from ..durations import Duration, milliseconds, seconds
from ..errors import UsageError, summary
from . import database, delivery, pruning
from .backlog import Backlog, count_unsent, last_position
from .cluster import AnyClient, Cluster

if TYPE_CHECKING:
    from sqlalchemy.ext.asyncio import AsyncEngine

_POLL_SECONDS = 0.1
_RETRY_SECONDS = 1
_PRUNE_SECONDS = 3600
_SHUTDOWN_SECONDS = 5

_log = logging.getLogger("rekindle.sql")


class Relay:
    """Runs during an `async with` block on the caller's loop, or during a `with` block in a thread."""

    def __init__(self, engine: Engine | AsyncEngine, cluster: Cluster, interval: float, age_ms: int | None) -> None:
        self._engine, self._cluster, self._interval, self._age_ms = engine, cluster, interval, age_ms
        self._is_async = database.is_async(engine)
        self._backlog = Backlog()

    async def __aenter__(self) -> Relay:
        self._stopping = asyncio.Event()
        self._tasks = [asyncio.create_task(self._repeat(self._deliver, self._interval, "start sessions"))]
        if self._age_ms is not None:
            self._tasks.append(asyncio.create_task(self._repeat(self._prune, _PRUNE_SECONDS, "prune")))
        return self

    async def __aexit__(self, *_exception: object) -> None:
        self._stopping.set()
        try:
            await asyncio.wait(self._tasks, timeout=_SHUTDOWN_SECONDS)
        finally:
            for task in self._tasks:
                task.cancel()
        await asyncio.wait(self._tasks)

    def __enter__(self) -> Relay:
        if self._is_async:
            raise UsageError("the relay of an async engine needs `async with`")
        self._loop = asyncio.new_event_loop()
        self._thread = threading.Thread(target=self._loop.run_forever, name="rekindle-relay", daemon=True)
        self._thread.start()
        return asyncio.run_coroutine_threadsafe(self.__aenter__(), self._loop).result()

    def __exit__(self, *_exception: object) -> None:
        try:
            asyncio.run_coroutine_threadsafe(self.__aexit__(), self._loop).result()
        finally:
            self._loop.call_soon_threadsafe(self._loop.stop)
            self._thread.join()
            self._loop.close()

    async def _deliver(self) -> None:
        while await delivery.deliver(self._engine, self._cluster, self._backlog) and not self._stopping.is_set():
            pass

    async def _prune(self) -> None:
        if self._age_ms is not None and not self._stopping.is_set():
            await pruning.delete_old_rows(self._engine, self._cluster, self._age_ms)

    async def _repeat(self, work: Callable[[], Awaitable[None]], interval: float, purpose: str) -> None:
        """The last round begins after the block has ended, and so sees what the block committed."""
        is_last, is_failing = False, False
        while not is_last:
            is_last = self._stopping.is_set()
            try:
                await work()
                is_failing = False
            except Exception as error:
                if not is_failing:
                    _log.warning("the relay cannot %s, and keeps trying: %s", purpose, summary(error))
                is_failing = True
            with contextlib.suppress(asyncio.TimeoutError):
                await asyncio.wait_for(self._stopping.wait(), max(interval, _RETRY_SECONDS) if is_failing else interval)


def relay(
    engine: Engine | AsyncEngine,
    client: AnyClient,
    *,
    interval: Duration = _POLL_SECONDS,
    prune_after: Duration | None = pruning.DEFAULT_AGE,
) -> Relay:
    """Returns a context manager that starts the sessions of committed `start_in` calls. Every process may run one.

    It outlasts outages of the database and the cluster, and reports them to the logger `rekindle.sql`.

    Args:
        engine: The app's database.
        client: It must be allowed to start and read the sessions.
        interval: How often an empty outbox is polled.
        prune_after: `older_than` for an hourly `prune`, or None.
    """
    if seconds(interval) <= 0:
        raise UsageError(f"`interval` must be positive, but is {interval!r}")
    age_ms = None if prune_after is None else milliseconds(prune_after, "prune_after")
    return Relay(engine, Cluster(client), seconds(interval), age_ms)


@overload
def flush(engine: Engine, client: AnyClient) -> int: ...
@overload
def flush(engine: AsyncEngine, client: AnyClient) -> Awaitable[int]: ...
def flush(engine: Engine | AsyncEngine, client: AnyClient) -> Any:
    """Starts the sessions that are in the outbox now, with or without a running relay.

    Returns:
        How many remain, because their start or an earlier one of their key has failed.

    Raises:
        Unavailable: The cluster cannot be reached.
    """
    cluster = Cluster(client)
    backlog = Backlog()

    async def work() -> int:
        last = await database.transact(engine, last_position)
        while True:
            has_claimed = await delivery.deliver(engine, cluster, backlog)
            if not await database.transact(engine, backlog.has_untried, last):
                return await database.transact(engine, count_unsent, last)
            if not has_claimed:
                await asyncio.sleep(_POLL_SECONDS)

    return database.perform(engine, work)
