"""Deletes step keys and sent outbox rows that no repeat can need. Age alone does not show that: a session may be paused for months."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Sequence
from typing import TYPE_CHECKING, Any, overload

import sqlalchemy as sa

from ..durations import Duration, milliseconds
from ..errors import Forbidden
from . import database
from .cluster import AnyClient, Cluster
from .schema import outbox, session_id, steps

if TYPE_CHECKING:
    from sqlalchemy.ext.asyncio import AsyncEngine

DEFAULT_AGE = "30d"
_BATCH_SESSIONS = 64


@overload
def prune(engine: sa.Engine, client: AnyClient, *, older_than: Duration = ...) -> int: ...
@overload
def prune(engine: AsyncEngine, client: AnyClient, *, older_than: Duration = ...) -> Awaitable[int]: ...
def prune(engine: sa.Engine | AsyncEngine, client: AnyClient, *, older_than: Duration = DEFAULT_AGE) -> Any:
    """Deletes old step keys and sent outbox rows, and returns their number. A relay does that every hour.

    Args:
        engine: The app's database.
        client: Of the cluster that runs the sessions. The rows of an unfinished session stay.
        older_than: How long ago a row must have been written.
    """
    cluster, age_ms = Cluster(client), milliseconds(older_than, "older_than")
    return database.perform(engine, lambda: delete_old_rows(engine, cluster, age_ms))


async def delete_old_rows(engine: sa.Engine | AsyncEngine, cluster: Cluster, age_ms: int) -> int:
    """See `prune`."""
    deleted, cutoff_ms = 0, database.now_ms() - age_ms
    for table, is_old in ((steps, steps.c.written_ms <= cutoff_ms), (outbox, outbox.c.sent_ms <= cutoff_ms)):
        last = ""
        while sessions := await database.transact(engine, _sessions, table, is_old & (table.c.session > last)):
            verdicts = await asyncio.gather(*(_has_ended(cluster, session_id(session)) for session in sessions))
            ended = [session for session, has_ended in zip(sessions, verdicts, strict=True) if has_ended]
            deleted += await database.transact(engine, _delete, table, is_old & table.c.session.in_(ended))
            last = sessions[-1]
    return deleted


async def _has_ended(cluster: Cluster, id: str) -> bool:
    try:
        session = await cluster.find(id)
    except Forbidden:
        return False
    return session is None or bool(session.finished_ms)


def _sessions(connection: sa.Connection, table: sa.Table, condition: sa.ColumnElement[bool]) -> Sequence[str]:
    query = sa.select(table.c.session).where(condition).distinct().order_by(table.c.session)
    return connection.scalars(query.limit(_BATCH_SESSIONS)).all()


def _delete(connection: sa.Connection, table: sa.Table, condition: sa.ColumnElement[bool]) -> int:
    return connection.execute(table.delete().where(condition)).rowcount
