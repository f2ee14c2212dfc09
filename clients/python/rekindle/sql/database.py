"""One interface to sync and async engines. The package's SQL is written once, against a sync `Connection`."""

from __future__ import annotations

import asyncio
import socket
import time
from collections.abc import Callable, Coroutine
from concurrent.futures import ThreadPoolExecutor
from typing import TYPE_CHECKING, Any, TypeVar

from sqlalchemy import Connection, Engine, Table, exc
from sqlalchemy.dialects import postgresql, sqlite

from ..errors import UsageError

if TYPE_CHECKING:
    from sqlalchemy.ext.asyncio import AsyncEngine

T = TypeVar("T")

# Lost connections, an idle transaction that the server ended, conflicts, too many connections, and shutdowns.
_TRANSIENT_SQLSTATES = ("08", "25P03", "40001", "40003", "40P01", "53300", "57P")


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
        return await connection.run_sync(work, *arguments)


def transact_sync(engine: Engine, work: Callable[..., T], *arguments: Any) -> T:
    """Calls `work(connection, *arguments)` in a transaction."""
    with engine.begin() as connection:
        return work(connection, *arguments)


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


def require_transaction(connection: Connection) -> None:
    """Refuses a connection on which each statement commits by itself."""
    pooled: Any = connection.connection
    if not connection.in_transaction():
        connection.begin()
    # An engine for SQLite may turn off the driver's transactions, and emit BEGIN itself.
    has_begun = getattr(pooled.driver_connection, "in_transaction", False) is True
    if not has_begun and connection.dialect.detect_autocommit_setting(pooled.dbapi_connection):
        raise UsageError("`rekindle.sql` needs a transaction, but the connection is in autocommit mode")


def is_transient(error: BaseException) -> bool:
    """Whether the same transaction may succeed later, or may have committed although it raised."""
    original = error.orig if isinstance(error, exc.DBAPIError) else error
    if getattr(error, "connection_invalidated", False):
        return True
    if state := getattr(original, "sqlstate", None) or getattr(original, "pgcode", None):
        return str(state).startswith(_TRANSIENT_SQLSTATES)
    if isinstance(error, exc.OperationalError):
        return "sqlite" not in type(original).__module__ or "is locked" in str(original)
    # asyncpg raises the socket's own errors.
    network = (ConnectionError, TimeoutError, socket.gaierror, exc.TimeoutError)
    return isinstance(original, network) or type(original) is OSError


def now_ms() -> int:
    """The time in the tables' columns."""
    return int(time.time() * 1000)
