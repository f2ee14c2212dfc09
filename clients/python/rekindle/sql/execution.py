"""Runs the function of a transactional step once, between the claim of its key and the commit."""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Iterator
from typing import Any, NoReturn

from sqlalchemy import Connection, event

from ..errors import UsageError
from . import database
from .keys import Key

# The session's own `commit` and `rollback` then stay inside the step's transaction.
_SESSION_OPTIONS = {"join_transaction_mode": "create_savepoint", "expire_on_commit": False}


class Execution:
    """Outside a session there is no key, and the transaction is an ordinary one."""

    def __init__(self, name: str, source: Any, key: Key | None, function: Callable[[Any], Any]) -> None:
        """`source` is an engine or a session factory."""
        self._name, self._key, self._function = name, key, function
        self._sessions = source if hasattr(source, "kw") else None
        if self._sessions is not None and source.kw.get("binds"):
            raise UsageError(f"transaction `{name}` cannot span the several engines of a session's `binds`")
        self._engine = source if self._sessions is None else source.kw.get("bind")

    def run(self) -> Any:
        """Executes a plain function."""
        if database.is_async(self._engine):
            raise UsageError(f"transaction `{self._name}` has an async engine, so declare it with `async def`")
        with self._engine.connect() as connection:
            return self._transact(connection, lambda: self._call(connection))

    async def run_async(self) -> Any:
        """Executes a coroutine function."""
        from sqlalchemy.util import await_only

        if not database.is_async(self._engine):
            raise UsageError(f"transaction `{self._name}` is async, so it needs an engine from `create_async_engine`")
        async with self._engine.connect() as connection:
            return await connection.run_sync(self._transact, lambda: await_only(self._call_async(connection)))

    def _call(self, connection: Connection) -> Any:
        if self._sessions is None:
            return self._function(connection)
        with self._sessions(bind=connection, **_SESSION_OPTIONS) as session:
            result = self._function(session)
            session.commit()
            return result

    async def _call_async(self, connection: Any) -> Any:
        if self._sessions is None:
            return await self._function(connection)
        async with self._sessions(bind=connection, **_SESSION_OPTIONS) as session:
            result = await self._function(session)
            await session.commit()
            return result

    def _transact(self, connection: Connection, call: Callable[[], Any]) -> Any:
        key, is_claimed = self._key, False
        try:
            with connection.begin():
                if key is not None and (recorded := key.claim(connection)):
                    return recorded[0]
                is_claimed = True
                _begin_eagerly(connection)
                with self._without_commit(connection):
                    result = call()
                if key is not None:
                    key.store(connection, result)
                return result
        except Exception as error:
            if key is None or not is_claimed or database.is_transient(error):
                raise
            # The role is about to act on this failure, so a late worker must not commit the step afterwards.
            connection.rollback()
            with connection.begin():
                if recorded := key.claim(connection):
                    return recorded[0]
            raise

    @contextlib.contextmanager
    def _without_commit(self, connection: Connection) -> Iterator[None]:
        def refuse(_: Connection) -> NoReturn:
            # SQLAlchemy does not roll back after a failed commit.
            connection.connection.rollback()
            raise UsageError(f"transaction `{self._name}` must not call `commit`: it commits when it returns")

        event.listen(connection, "commit", refuse)
        try:
            yield
        finally:
            event.remove(connection, "commit", refuse)


def _begin_eagerly(connection: Connection) -> None:
    """SQLite's driver begins at the first write. Before that, releasing a session's savepoint would commit."""
    driver: Any = connection.connection.driver_connection
    if connection.dialect.name == "sqlite" and not driver.in_transaction:
        connection.exec_driver_sql("BEGIN IMMEDIATE")
