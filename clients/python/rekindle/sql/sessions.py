"""Keeps the writes of an ORM session inside the step's transaction, wherever its `get_bind` routes them."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator
from typing import Any

from sqlalchemy import Connection, event

from ..errors import UsageError
from . import database, failures


@contextlib.contextmanager
def confined(session: Any, connection: Connection, name: str) -> Iterator[None]:
    """The step's engine stands for the step's connection. Any other, such as that of a replica, may only read."""
    route = session.get_bind
    others: list[Connection] = []
    refusal = (
        f"the session of transaction `{name}` writes on another connection, which cannot commit with the step\n"
        "hint: bind the `sessionmaker` to the engine that `get_bind` returns for writes"
    )

    def get_bind(*arguments: Any, **options: Any) -> Any:
        bind = route(*arguments, **options)
        return connection if bind is connection.engine else bind

    def refuse_write(_connection: Connection, statement: object, *_: object) -> None:
        if getattr(statement, "is_dml", False):
            raise UsageError(refusal)

    def restrict(_session: object, _transaction: object, joined: Connection) -> None:
        if joined is not connection and joined not in others:
            others.append(joined)
            event.listen(joined, "before_execute", refuse_write)
            _make_read_only(joined)

    session.get_bind = get_bind
    event.listen(session, "after_begin", restrict)
    try:
        yield
    except Exception as error:
        if others and failures.is_read_only(error):
            raise UsageError(refusal) from error
        raise
    finally:
        del session.get_bind
        for other in others:
            event.remove(other, "before_execute", refuse_write)


def _make_read_only(connection: Connection) -> None:
    """Until the session ends its transaction. Only the database knows whether a textual statement writes."""
    if connection.dialect.name == "sqlite":
        _switch_on(connection, "PRAGMA query_only", "PRAGMA query_only")
    elif connection.dialect.name == "postgresql" and database.is_autocommit(connection):
        _switch_on(connection, "SHOW default_transaction_read_only", "SET default_transaction_read_only")
    elif connection.dialect.name == "postgresql":
        connection.exec_driver_sql("SET TRANSACTION READ ONLY")


def _switch_on(connection: Connection, query: str, assignment: str) -> None:
    before = connection.exec_driver_sql(query).scalar()

    def restore(_: Connection) -> None:
        if not connection.invalidated:
            database.execute_directly(connection, f"{assignment} = {before}")

    for ending in ("commit", "rollback"):
        event.listen(connection, ending, restore, once=True)
    connection.exec_driver_sql(f"{assignment} = on")
