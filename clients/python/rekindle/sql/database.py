"""One interface to sync and async engines. The package's SQL is written once, against a sync `Connection`."""

from __future__ import annotations

import asyncio
import contextlib
import time
from collections.abc import Callable, Coroutine
from concurrent.futures import ThreadPoolExecutor
from typing import TYPE_CHECKING, Any, TypeVar

from sqlalchemy import Connection, Engine, Table, false
from sqlalchemy.dialects import postgresql, sqlite

from ..errors import UsageError
from . import failures

if TYPE_CHECKING:
    from sqlalchemy.ext.asyncio import AsyncEngine

T = TypeVar("T")


def is_async(engine: object) -> bool:
    """Tells the two kinds of engine apart without importing the async one, which needs greenlet."""
    if not isinstance(getattr(engine, "sync_engine", engine), Engine):
        raise UsageError(f"`rekindle.sql` needs an SQLAlchemy engine, but got a `{type(engine).__name__}`")
    return not isinstance(engine, Engine)


async def transact(engine: Engine | AsyncEngine, work: Callable[..., T], *arguments: Any) -> T:
    """Calls `work(connection, *arguments)` in a transaction, without blocking the loop."""
    if isinstance(engine, Engine):
        return await asyncio.to_thread(transact_sync, engine, work, *arguments)
    async with engine.begin() as connection:
        return await connection.run_sync(on_primary, work, *arguments)


def transact_sync(engine: Engine, work: Callable[..., T], *arguments: Any) -> T:
    """Calls `work(connection, *arguments)` in a transaction."""
    with engine.begin() as connection:
        return on_primary(connection, work, *arguments)


def on_primary(connection: Connection, work: Callable[..., T], *arguments: Any) -> T:
    """Calls `work`, and discards a connection that is read-only. The pool would keep one that a failover led to a standby."""
    try:
        return work(connection, *arguments)
    except Exception as error:
        if failures.is_read_only(error):
            connection.invalidate()
        raise


def perform(engine: Engine | AsyncEngine, work: Callable[[], Coroutine[Any, Any, T]]) -> T | Coroutine[Any, Any, T]:
    """Returns the coroutine for an async engine, and its result for a sync one."""
    if is_async(engine):
        return work()
    # This thread may already run a loop, as in a notebook.
    with ThreadPoolExecutor(1) as thread:
        return thread.submit(lambda: asyncio.run(work())).result()


def upsert(connection: Connection, table: Table) -> Any:
    """An INSERT that takes an ON CONFLICT clause."""
    if connection.dialect.name not in ("postgresql", "sqlite"):
        raise UsageError(f"`rekindle.sql` supports PostgreSQL and SQLite, but not {connection.dialect.name}")
    return postgresql.insert(table) if connection.dialect.name == "postgresql" else sqlite.insert(table)


def require_transaction(connection: Connection, table: Table) -> None:
    """Refuses a connection on which a write to the table would commit by itself."""
    if not connection.in_transaction():
        connection.begin()
    if connection.dialect.name == "sqlite":
        # The driver has two settings for autocommit, and an engine may emit BEGIN itself. An empty write shows the result.
        if not has_sqlite_transaction(connection):
            connection.execute(table.delete().where(false()))
        has_transaction = has_sqlite_transaction(connection)
    else:
        has_transaction = not is_autocommit(connection)
    if not has_transaction:
        raise UsageError("`rekindle.sql` needs a transaction, but the connection is in autocommit mode")


def is_autocommit(connection: Connection) -> bool:
    """The driver's setting."""
    pooled: Any = connection.connection
    return connection.dialect.detect_autocommit_setting(pooled.dbapi_connection)


def has_sqlite_transaction(connection: Connection) -> bool:
    """Whether the database is SQLite, and has an open transaction."""
    driver: Any = connection.connection.driver_connection
    return connection.dialect.name == "sqlite" and bool(driver.in_transaction)


def execute_directly(connection: Connection, statement: str) -> None:
    """Bypasses SQLAlchemy, which would begin a transaction."""
    with contextlib.closing(connection.connection.cursor()) as cursor:
        cursor.execute(statement)


def now_ms() -> int:
    """The time in the tables' columns."""
    return int(time.time() * 1000)
