"""Takes a batch of outbox rows to the cluster.

Any number of relays may do so at once. Only the first unsent row of a key can be claimed, so they cannot reorder a key's
starts. A claim expires, and the repeated start is harmless for as long as the cluster remembers the session's id.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
from collections.abc import Sequence
from typing import TYPE_CHECKING, Any

import sqlalchemy as sa

from ..client import apps_pb2 as pb
from ..errors import ClientError, Forbidden, HistoryFull, InvalidRequest, QueueFull, UnknownApp, summary
from . import database
from .cluster import Cluster
from .schema import outbox

if TYPE_CHECKING:
    from sqlalchemy.ext.asyncio import AsyncEngine

CLAIM_MS = 10_000
_BATCH_ROWS = 64
_FIRST_BACKOFF_MS = 200
_MAX_BACKOFF_MS = 30_000
_REFUSALS = (Forbidden, HistoryFull, InvalidRequest, QueueFull, UnknownApp)
_IN_DOUBT = (
    "an earlier attempt may have started the session, and the app's `keep` has passed since; "
    "set the row's `in_doubt_ms` to NULL to start it, or delete the row"
)

_log = logging.getLogger("rekindle.sql")
_earlier = outbox.alias("earlier")
_IS_NEXT = outbox.c.sent_ms.is_(None) & ~sa.exists().where(
    _earlier.c.key == outbox.c.key, _earlier.c.position < outbox.c.position, _earlier.c.sent_ms.is_(None)
)


async def deliver(engine: sa.Engine | AsyncEngine, cluster: Cluster) -> bool:
    """Returns whether it has claimed any row."""
    if (session := await database.transact(engine, _first_due)) is None:
        return False
    # A claim puts its rows in doubt, so none is made during an outage.
    with contextlib.suppress(Forbidden, InvalidRequest):
        await cluster.find(session)
    rows = await database.transact(engine, _claim)
    failures = await asyncio.gather(*(_send(cluster, row) for row in rows))
    await database.transact(engine, _settle, rows, failures)
    return bool(rows)


def last_position(connection: sa.Connection) -> int:
    """The position of the newest row."""
    return connection.scalar(sa.select(sa.func.max(outbox.c.position))) or 0


def has_untried(connection: sa.Connection, last: int) -> bool:
    """Whether a row up to this position is unsent, and neither has failed nor waits for one that has."""
    untried = sa.select(outbox.c.position).where(_IS_NEXT, outbox.c.error.is_(None), outbox.c.position <= last)
    return connection.scalar(untried.limit(1)) is not None


def count_unsent(connection: sa.Connection, last: int) -> int:
    """The number of unsent rows up to this position."""
    return connection.scalar(sa.select(sa.func.count()).where(outbox.c.sent_ms.is_(None), outbox.c.position <= last)) or 0


def _due(column: str) -> Any:
    return sa.select(outbox.c[column]).where(_IS_NEXT, outbox.c.due_ms <= database.now_ms()).order_by(outbox.c.position)


def _first_due(connection: sa.Connection) -> Any:
    return connection.scalar(_due("session").limit(1))


def _claim(connection: sa.Connection) -> Sequence[Any]:
    now = database.now_ms()
    due = connection.scalars(_due("position").limit(_BATCH_ROWS).with_for_update(skip_locked=True)).all()
    # SQLite has no row locks, so another relay may have been faster.
    claim = outbox.update().where(outbox.c.position.in_(due), outbox.c.due_ms <= now, outbox.c.sent_ms.is_(None))
    in_doubt = sa.func.coalesce(outbox.c.in_doubt_ms, now)
    claim = claim.values(due_ms=now + CLAIM_MS, attempts=outbox.c.attempts + 1, in_doubt_ms=in_doubt)
    return sorted(connection.execute(claim.returning(outbox)), key=lambda row: row.position)


async def _send(cluster: Cluster, row: Any) -> dict[str, Any] | None:
    """Returns None if the session has started, and otherwise the changes to its row."""
    now = database.now_ms()
    is_only_attempt = row.in_doubt_ms == row.due_ms - CLAIM_MS and now < row.due_ms
    try:
        if not is_only_attempt and now - row.in_doubt_ms >= row.keep_ms:
            return None if await cluster.find(row.session) else _failure(row, _IN_DOUBT)
        request = pb.AppStartRequest.FromString(row.request)
        request.delay_ms = max(0, request.delay_ms - max(0, now - row.written_ms))
        await cluster.start(request)
    except ClientError as error:
        is_refused = is_only_attempt and isinstance(error, _REFUSALS)
        return _failure(row, summary(error)) | ({"in_doubt_ms": None} if is_refused else {})
    return None


def _failure(row: Any, error: str) -> dict[str, Any]:
    if error != row.error:
        _log.warning("session `%s` stays in the outbox: %s", row.session, error)
    backoff_ms = min(_FIRST_BACKOFF_MS << min(row.attempts - 1, 16), _MAX_BACKOFF_MS)
    return {"error": error, "due_ms": database.now_ms() + backoff_ms}


def _settle(connection: sa.Connection, rows: Sequence[Any], failures: Sequence[dict[str, Any] | None]) -> None:
    sent = []
    for row, failure in zip(rows, failures, strict=True):
        if failure is None:
            sent.append(row.session)
        else:
            is_own = outbox.c.session == row.session, outbox.c.attempts == row.attempts, outbox.c.sent_ms.is_(None)
            connection.execute(outbox.update().where(*is_own).values(failure))
    done = {"sent_ms": database.now_ms(), "in_doubt_ms": None, "error": None}
    connection.execute(outbox.update().where(outbox.c.session.in_(sent)).values(done))
