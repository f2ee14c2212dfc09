"""Defines and creates the tables `rekindle_steps` and `rekindle_outbox` in the app's database. Times are milliseconds since 1970."""

from __future__ import annotations

from collections.abc import Awaitable
from typing import TYPE_CHECKING, overload
from zlib import crc32

import sqlalchemy as sa
from sqlalchemy.schema import CreateIndex, CreateTable

from . import database

if TYPE_CHECKING:
    from sqlalchemy.ext.asyncio import AsyncEngine

metadata = sa.MetaData()
"""For Alembic's `target_metadata`."""

steps = sa.Table(
    "rekindle_steps",
    metadata,
    sa.Column("key", sa.Text, primary_key=True),
    sa.Column("name", sa.Text, primary_key=True),
    sa.Column("session", sa.Text, nullable=False, index=True),
    sa.Column("incarnation", sa.BigInteger, nullable=False),
    sa.Column("written_ms", sa.BigInteger, nullable=False),
    sa.Column("content_type", sa.Text),
    sa.Column("result", sa.LargeBinary),
)
"""A row for each transactional step. One without a result records a failure, and fences earlier incarnations."""

_UNSENT = sa.text("sent_ms IS NULL")

outbox = sa.Table(
    "rekindle_outbox",
    metadata,
    sa.Column("position", sa.BigInteger().with_variant(sa.Integer, "sqlite"), primary_key=True),
    sa.Column("session", sa.Text, nullable=False, unique=True),
    sa.Column("key", sa.Text),
    sa.Column("request", sa.LargeBinary, nullable=False),
    sa.Column("keep_ms", sa.BigInteger, nullable=False),
    sa.Column("written_ms", sa.BigInteger, nullable=False),
    sa.Column("due_ms", sa.BigInteger, nullable=False, default=0),
    sa.Column("attempts", sa.Integer, nullable=False, default=0),
    sa.Column("in_doubt_ms", sa.BigInteger),
    sa.Column("sent_ms", sa.BigInteger),
    sa.Column("error", sa.Text),
    sa.Index("ix_rekindle_outbox_unsent", "position", postgresql_where=_UNSENT, sqlite_where=_UNSENT),
    sa.Index("ix_rekindle_outbox_key", "key", "position", postgresql_where=_UNSENT, sqlite_where=_UNSENT),
)
"""A row for each `start_in`. `in_doubt_ms` is the time of the first attempt that may have reached the cluster.

A sent row has an `error` if its start was dropped.
"""

SEPARATOR = "\x1f"
"""No id or key contains it. A further row for a reused id has the `session` ID, separator, random suffix. A start with
`reuse` and without a key has the `key` separator, ID, which keeps such starts in order.
"""


def session_id(session: str) -> str:
    """The id in a value of the column `session`."""
    return session.partition(SEPARATOR)[0]


@overload
def create_tables(engine: sa.Engine) -> None: ...
@overload
def create_tables(engine: AsyncEngine) -> Awaitable[None]: ...
def create_tables(engine: sa.Engine | AsyncEngine) -> Awaitable[None] | None:
    """Creates `rekindle_steps` and `rekindle_outbox` unless they exist. Several processes may call it at once."""
    if database.is_async(engine):
        return database.transact(engine, _create)
    assert isinstance(engine, sa.Engine)
    database.transact_sync(engine, _create)
    return None


def _create(connection: sa.Connection) -> None:
    for table in metadata.sorted_tables:
        # Even for an existing index, CREATE INDEX would wait for all open transactions on its table.
        if sa.inspect(connection).has_table(table.name, connection.schema_for_object(table)):
            continue
        if connection.dialect.name == "postgresql":
            connection.execute(sa.select(sa.func.pg_advisory_xact_lock(crc32(b"rekindle") >> 1)))
        connection.execute(CreateTable(table, if_not_exists=True))
        for index in table.indexes:
            connection.execute(CreateIndex(index, if_not_exists=True))
