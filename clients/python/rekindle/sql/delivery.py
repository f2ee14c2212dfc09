"""Claims a batch of outbox rows, starts their sessions on the cluster, and records the outcome in each row.

Any number of relays may do so at once. Only the first unsent row of a key can be claimed, so they cannot reorder a key's
starts. A claim expires, and the repeated start is harmless for as long as the cluster remembers the session's id.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import os
from collections.abc import Sequence
from typing import TYPE_CHECKING, Any

import sqlalchemy as sa
from google.protobuf.message import DecodeError

from ..client import apps_pb2 as pb
from ..client import inputs
from ..errors import (
    Forbidden,
    HistoryFull,
    InputMismatch,
    InvalidRequest,
    LimitExceeded,
    QueueFull,
    SessionExists,
    UnknownApp,
    summary,
)
from . import database
from .backlog import Backlog
from .cluster import Cluster
from .schema import outbox, session_id
from .starts import may_be_same_workflow

if TYPE_CHECKING:
    from sqlalchemy.ext.asyncio import AsyncEngine

CLAIM_MS = 10_000
_FIRST_BACKOFF_MS = 200
_MAX_BACKOFF_MS = 30_000
_REQUEST_MEMORY_MS = 60_000
"""For so long, the cluster is trusted to recognise the repeat of a request."""
_CLOCK_SKEW_MS = 60_000
_REFUSALS = (Forbidden, HistoryFull, InputMismatch, InvalidRequest, LimitExceeded, QueueFull, SessionExists, UnknownApp)
_IN_DOUBT = (
    "an earlier attempt may have started the session, and the cluster can no longer tell; "
    "set the row's `in_doubt_ms` to NULL to start it, or delete the row"
)
# With `IS NULL` and old statistics, PostgreSQL would scan an index of all unsent rows to find one.
_IS_STILL_UNSENT = sa.func.coalesce(outbox.c.sent_ms, -1) == -1

Changes = dict[str, Any]
"""To the columns of a row. A row without any is marked as sent."""

_log = logging.getLogger("rekindle.sql")


async def deliver(engine: sa.Engine | AsyncEngine, cluster: Cluster, backlog: Backlog) -> bool:
    """Returns whether it has claimed any row."""
    if (session := await database.transact(engine, backlog.peek)) is None:
        return False
    # A claim puts its rows in doubt, so none is made during an outage.
    with contextlib.suppress(Forbidden, InvalidRequest):
        await cluster.find(session_id(session))
    rows = await database.transact(engine, _claim, backlog)
    changes = await asyncio.gather(*(_send(cluster, backlog, row) for row in rows))
    await database.transact(engine, _settle, rows, changes)
    return bool(rows)


def _claim(connection: sa.Connection, backlog: Backlog) -> Sequence[Any]:
    due = backlog.take(connection)
    now = database.now_ms()
    # SQLite has no row locks, so another relay may have been faster.
    claim = outbox.update().where(outbox.c.position.in_(due), outbox.c.due_ms <= now, _IS_STILL_UNSENT)
    in_doubt = sa.func.coalesce(outbox.c.in_doubt_ms, now)
    claim = claim.values(due_ms=now + CLAIM_MS, attempts=outbox.c.attempts + 1, in_doubt_ms=in_doubt)
    return sorted(connection.execute(claim.returning(outbox)), key=lambda row: row.position)


async def _send(cluster: Cluster, backlog: Backlog, row: Any) -> Changes:
    now = database.now_ms()
    is_only_attempt = row.in_doubt_ms == row.due_ms - CLAIM_MS and now < row.due_ms
    request = pb.AppStartRequest()
    try:
        request = _request(row)
        if not is_only_attempt and (changes := await _resolve_doubt(cluster, row, request)) is not None:
            return changes
        request.delay_ms = max(0, request.delay_ms - max(0, now - row.written_ms))
        is_created = await cluster.start(request)
    except Exception as error:
        # The row may be meant for the relay of another service, which takes it at once.
        is_foreign = isinstance(error, Forbidden)
        changes = _failure(row, summary(error), is_logged=not (is_foreign and backlog.is_forbidden(request.app)))
        backlog.note(request.app, error)
        if is_foreign:
            changes["due_ms"] = database.now_ms()
        if is_only_attempt and isinstance(error, _REFUSALS):
            changes["in_doubt_ms"] = None
            changes |= _new_request_id(row) if request.reuse_finished else {}
        return changes
    backlog.note(request.app, None)
    return _dropped(row, "a session with this id has not finished") if request.reuse_finished and not is_created else {}


def _request(row: Any) -> pb.AppStartRequest:
    with contextlib.suppress(DecodeError, TypeError):
        request = pb.AppStartRequest.FromString(row.request)
        if request.id == session_id(row.session):
            return request
    raise InvalidRequest("the row's `request` is damaged; delete the row, and start the session again")


def _new_request_id(row: Any) -> Changes:
    """Under the old id, the cluster would repeat its refusal."""
    request = _request(row)
    request.request_id = os.urandom(16)
    return {"request": request.SerializeToString()}


async def _resolve_doubt(cluster: Cluster, row: Any, request: pb.AppStartRequest) -> Changes | None:
    """Returns None if another attempt cannot run the session a second time."""
    age_ms = database.now_ms() - row.in_doubt_ms
    if age_ms < (_REQUEST_MEMORY_MS if request.reuse_finished else row.keep_ms):
        return None
    session = await cluster.find(request.id)
    if session is None or not may_be_same_workflow(request.app, session.app):
        return None if age_ms < row.keep_ms else _failure(row, _IN_DOUBT)
    if not request.reuse_finished:
        is_accepted = request.reuse_existing or inputs.is_same(request, session)
        return {} if is_accepted else _failure(row, "a session with this id has another input")
    is_same = inputs.is_same(request, session)
    if session.started_ms >= row.in_doubt_ms:
        return {} if is_same else _failure(row, _IN_DOUBT)
    may_be_own = is_same and session.started_ms >= row.in_doubt_ms - _CLOCK_SKEW_MS
    return _failure(row, _IN_DOUBT) if may_be_own else None


def _dropped(row: Any, reason: str) -> Changes:
    _log.warning("the start of session `%s` is dropped: %s", session_id(row.session), reason)
    return _sent() | {"error": f"dropped: {reason}"}


def _sent() -> Changes:
    return {"sent_ms": database.now_ms(), "in_doubt_ms": None, "error": None}


def _failure(row: Any, error: str, is_logged: bool = True) -> Changes:
    # PostgreSQL cannot store this character.
    error = error.replace("\0", "\\0")
    if is_logged and error != row.error:
        _log.warning("session `%s` stays in the outbox: %s", session_id(row.session), error)
    backoff_ms = min(_FIRST_BACKOFF_MS << min(max(row.attempts - 1, 0), 16), _MAX_BACKOFF_MS)
    return {"error": error, "due_ms": database.now_ms() + backoff_ms}


def _settle(connection: sa.Connection, rows: Sequence[Any], outcomes: Sequence[Changes]) -> None:
    sent = []
    for row, changes in zip(rows, outcomes, strict=True):
        if changes:
            is_own = outbox.c.session == row.session, outbox.c.attempts == row.attempts, _IS_STILL_UNSENT
            connection.execute(outbox.update().where(*is_own).values(changes))
        else:
            sent.append(row.session)
    connection.execute(outbox.update().where(outbox.c.session.in_(sent)).values(_sent()))
