"""Workflows whose waits, lingering tasks and transactions count. `../generator/releases/scenarios.py` has their right outcomes.

Each is replayed once, after its wait for `go`. Its steps append their effects to the file that is its input.
"""

from __future__ import annotations

import asyncio
import contextlib
import threading
import time
from collections.abc import Coroutine
from pathlib import Path
from typing import Any

import sqlalchemy
from sqlalchemy import orm

import rekindle
from rekindle import Context, Retry, sql

_CALLERS = 8
_BEYOND_GRACE_SECONDS = 2.5
_ROUNDING_SECONDS = 0.01

app = rekindle.App("generated-scenarios", cancel_grace="1s", evict_after="100ms")


@rekindle.step(idempotent=True)
async def act(ledger: str, effect: str, seconds: float = 0) -> None:
    """Takes so long, and then has its effect."""
    await asyncio.sleep(seconds)
    _note(ledger, effect)


def _note(ledger: str, effect: str) -> None:
    with open(ledger, "a") as file:
        file.write(f"{effect}\n")


def _throttle(stamps: str, waits: list[float]) -> bool:
    """Fails once for each wait. Returns whether the caller has waited that long each time, which no slow machine can spoil."""
    _note(stamps, str(time.time()))
    times = [float(line) for line in Path(stamps).read_text().split()]
    if len(times) <= len(waits):
        raise ConnectionRefusedError
    return all(later - earlier > wait - _ROUNDING_SECONDS for earlier, later, wait in zip(times, times[1:], waits))


async def _retry(ctx: Context, ledger: str, retry: Retry, waits: list[float]) -> bool:
    calls = (ctx.step("call", _throttle, f"{ledger}.{caller}", waits, idempotent=True, retry=retry) for caller in range(_CALLERS))
    have_waited = await asyncio.gather(*calls)
    await ctx.signal("go")
    return all(have_waited)


@app.workflow
async def fixed_backoff(ctx: Context, ledger: str) -> bool:
    """Its only wait is the longest one."""
    return await _retry(ctx, ledger, Retry(initial=4, max=4), [4])


@app.workflow
async def growing_backoff(ctx: Context, ledger: str) -> bool:
    """Its waits stay below the longest one."""
    return await _retry(ctx, ledger, Retry(initial=1), [1, 2])


@rekindle.step(readonly=True, timeout=1)
async def _hang() -> None:
    await asyncio.sleep(3600)


@app.workflow
async def timeouts(ctx: Context, ledger: str) -> list[bool]:
    """Returns for each kind of wait whether it has lasted its second."""
    began = ctx.now()
    await ctx.sleep(1)
    slept = ctx.now()
    await ctx.signal("never", timeout=1)
    listened = ctx.now()
    with contextlib.suppress(rekindle.StepTimeout):
        await _hang()
    times = [began, slept, listened, ctx.now()]
    await ctx.signal("go")
    return [(later - earlier).total_seconds() > 1 - _ROUNDING_SECONDS for earlier, later in zip(times, times[1:])]


@app.workflow
async def loop_time(ctx: Context, ledger: str) -> list[bool]:
    """Returns whether the loop's clock has measured a replayed sleep, and whether a deadline from the real clock has its time."""
    loop = asyncio.get_running_loop()
    began = loop.time()
    await asyncio.sleep(3)
    await ctx.signal("go")
    has_time = False
    with contextlib.suppress(TimeoutError):
        async with asyncio.timeout_at(time.monotonic() + 2.5):
            await asyncio.sleep(0)
            await asyncio.sleep(0)
            has_time = True
    return [loop.time() - began > 3 - _ROUNDING_SECONDS, has_time]


async def _leave(ctx: Context, ledger: str, work: Coroutine[Any, Any, None]) -> None:
    await ctx.signal("go")
    task = asyncio.create_task(work)
    await act(ledger, "order")
    assert not task.done()


@app.workflow
async def draining_task(ctx: Context, ledger: str) -> None:
    """Its task sends the queued mails when it is cancelled."""

    async def drain() -> None:
        with contextlib.suppress(asyncio.CancelledError):
            await asyncio.Event().wait()
        for number in range(3):
            await act(ledger, f"mail {number}", _BEYOND_GRACE_SECONDS / 2)

    await _leave(ctx, ledger, drain())


@app.workflow
async def sleeping_cleanup(ctx: Context, ledger: str) -> None:
    """Its task sleeps and computes before it unlocks."""

    async def hold() -> None:
        try:
            await asyncio.Event().wait()
        finally:
            await asyncio.sleep(_BEYOND_GRACE_SECONDS)
            await asyncio.to_thread(time.sleep, _BEYOND_GRACE_SECONDS)
            await act(ledger, "unlock")

    await _leave(ctx, ledger, hold())


class Cart:
    """Keeps its data in a private attribute, beside a lock."""

    def __init__(self) -> None:
        self._lock, self._cents = threading.Lock(), 0

    def add(self, cents: int) -> None:
        """Changes the object, which a replay has to repeat."""
        with self._lock:
            self._cents += cents

    def charge(self, ledger: str) -> None:
        """Shows the data to the provider."""
        _note(ledger, f"charge {self._cents}")


@app.workflow
async def locked_cart(ctx: Context, ledger: str) -> None:
    """Is replayed between two steps of one object."""
    cart = Cart()
    await ctx.step("add", cart.add, 100)
    await ctx.signal("go")
    await ctx.step("charge", cart.charge, ledger)


def _engine(ledger: str) -> sqlalchemy.Engine:
    return sqlalchemy.create_engine(f"sqlite:///{ledger}.db", poolclass=sqlalchemy.NullPool)


def _create_tables(ledger: str) -> None:
    with _engine(ledger).begin() as connection:
        connection.exec_driver_sql("CREATE TABLE IF NOT EXISTS orders (id)")
    sql.create_tables(_engine(ledger))


def _count_rows(ledger: str) -> None:
    with _engine(ledger).connect() as connection:
        _note(ledger, f"{connection.exec_driver_sql('SELECT count(*) FROM orders').scalar()} row")


async def _transact(ctx: Context, ledger: str, settings: object) -> None:
    sessions = orm.sessionmaker(_engine(ledger), info={"settings": settings})
    sqlalchemy.event.listen(sessions, "after_commit", lambda _: _note(ledger, "committed"))

    @sql.transaction(sessions)
    def insert(session: orm.Session) -> None:
        session.execute(sqlalchemy.text("INSERT INTO orders VALUES (1)"))

    await ctx.step("create", _create_tables, ledger, idempotent=True)
    with contextlib.suppress(Exception):
        await insert()
    await ctx.signal("go")
    await ctx.step("count", _count_rows, ledger, idempotent=True)


@app.workflow
async def transaction(ctx: Context, ledger: str) -> None:
    """An SQL step commits once, and its listener runs once."""
    await _transact(ctx, ledger, {"tenant": "acme"})


@app.workflow
async def frozen_transaction(ctx: Context, ledger: str) -> None:
    """The same, with settings that cannot be changed."""
    await _transact(ctx, ledger, sqlalchemy.util.immutabledict(tenant="acme"))
