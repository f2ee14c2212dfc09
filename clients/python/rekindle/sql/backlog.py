"""Chooses the outbox rows that a relay sends next, so that no key and no workflow holds back the others.

Only the first unsent row of a key can be sent. The search jumps from key to key in their index, and keys take turns.
The rows of workflows that the cluster refuses have small lanes of their own.
"""

from __future__ import annotations

from typing import Any

import sqlalchemy as sa

from ..client import apps_pb2 as pb
from ..errors import ClientError, Forbidden, QueueFull, UnknownApp
from . import database
from .schema import SEPARATOR, outbox

Condition = sa.ColumnElement[bool]

_BATCH_ROWS = 64
_REFUSED_BATCH_ROWS = 8
_PAGE_KEYS = 256
_MAX_REFUSED_WORKFLOWS = 100
_FORBIDDEN_BACKOFF_MS = 5000
"""For so long, a relay leaves a row that it may not start to relays with other tokens."""
_JUMP_STRIDE = 251
"""The search also stops at one in so many rows that do not match, and so jumps over the rest of a long key."""

_IS_UNSENT = outbox.c.sent_ms.is_(None)
_INDEX_ORDER = outbox.c.key, outbox.c.position
_OLDEST = sa.select(outbox.c.session, outbox.c.due_ms).where(_IS_UNSENT).order_by(outbox.c.position).limit(1)
_first = outbox.alias("first_start")
_FIRST_IS_UNSENT = (
    sa.select(_first.c.sent_ms.is_(None) & (_first.c.position < outbox.c.position))
    .where(_first.c.session == sa.func.substr(outbox.c.key, 2), sa.func.substr(outbox.c.key, 1, 1) == SEPARATOR)
    .scalar_subquery()
)
"""A start that reuses an id waits for the first start of that id."""


class Backlog:
    """One relay's view of the unsent rows."""

    def __init__(self) -> None:
        self._refusals: dict[str, type[ClientError]] = {}
        self._lanes = _Lane(_BATCH_ROWS), _Lane(_REFUSED_BATCH_ROWS), _Lane(_REFUSED_BATCH_ROWS)

    def note(self, workflow: str, error: Exception | None) -> None:
        """Takes the cluster's answer to a start."""
        if error is None:
            self._refusals.pop(workflow, None)
        elif isinstance(error, Forbidden | QueueFull | UnknownApp):
            self._refusals[workflow] = type(error)
            if len(self._refusals) > _MAX_REFUSED_WORKFLOWS:
                del self._refusals[next(iter(self._refusals))]

    def is_forbidden(self, workflow: str) -> bool:
        """Whether this relay's token was refused at the workflow's last start."""
        return self._refusals.get(workflow) is Forbidden

    def peek(self, connection: sa.Connection) -> str | None:
        """The `session` of any row that can be sent."""
        if (oldest := connection.execute(_OLDEST).first()) is None:
            return None
        return oldest.session if oldest.due_ms == 0 else _any_next(connection, self._is_due())

    def take(self, connection: sa.Connection) -> list[int]:
        """Locks the next rows, and returns their positions."""
        _prefer_indexes(connection)
        is_refused, is_new = self._was_refused(ClientError), outbox.c.error.is_(None)
        kinds = [~is_refused, is_refused & is_new, is_refused & ~is_new] if self._refusals else [sa.true()]
        lanes = zip(self._lanes, kinds, strict=False)
        return [row.position for lane, kind in lanes for row in lane.take(connection, self._is_due() & kind)]

    def has_untried(self, connection: sa.Connection, last: int) -> bool:
        """Whether a row up to this position is unsent, and neither has failed nor waits for one that has."""
        needs_this_token = outbox.c.error.startswith(Forbidden.__name__) & ~self._was_refused(Forbidden)
        is_untried = outbox.c.error.is_(None) | needs_this_token
        return _any_next(connection, is_untried & (outbox.c.position <= last)) is not None

    def _is_due(self) -> Condition:
        now = database.now_ms()
        is_overdue = outbox.c.due_ms <= now - _FORBIDDEN_BACKOFF_MS
        return (outbox.c.due_ms <= now) & (is_overdue | ~self._was_refused(Forbidden))

    def _was_refused(self, kind: type[ClientError]) -> Condition:
        """The workflow is the first field of a serialized request."""
        workflows = [workflow for workflow, refusal in self._refusals.items() if issubclass(refusal, kind)]
        prefixes = [pb.AppStartRequest(app=workflow).SerializeToString() for workflow in workflows]
        # SQLite has no substring of an empty blob.
        starts = [sa.func.substr(outbox.c.request, 1, len(prefix)).is_not_distinct_from(prefix) for prefix in prefixes]
        return sa.or_(sa.false(), *starts)


class _Lane:
    """Goes round the keys. A lap leaves out the rows that were written during it, so that it ends."""

    def __init__(self, size: int) -> None:
        self._size = size
        self._after = ""
        self._lap_end = 0

    def take(self, connection: sa.Connection, condition: Condition) -> list[Any]:
        query = _rows(condition, self._size).with_for_update(skip_locked=True)
        keyed = []
        if self._after:
            keyed = _heads(connection, query, condition & (outbox.c.position <= self._lap_end), self._after)
        if not keyed:
            keyed = _heads(connection, query, condition, "")
            self._lap_end = last_position(connection)
        self._after = keyed[-1].key if keyed else ""
        return [*keyed, *_keyless(connection, query)]


def last_position(connection: sa.Connection) -> int:
    """The position of the newest row."""
    return connection.scalar(sa.select(sa.func.max(outbox.c.position))) or 0


def count_unsent(connection: sa.Connection, last: int) -> int:
    """The number of unsent rows up to this position."""
    return connection.scalar(sa.select(sa.func.count()).where(_IS_UNSENT, outbox.c.position <= last)) or 0


def _prefer_indexes(connection: sa.Connection) -> None:
    """PostgreSQL's statistics usually date from an empty outbox, so it would read and sort all unsent rows for each key."""
    if connection.dialect.name == "postgresql":
        settings = ("enable_sort", "enable_seqscan", "jit")
        connection.exec_driver_sql("SELECT " + ", ".join(f"set_config('{name}', 'off', true)" for name in settings))


def _any_next(connection: sa.Connection, condition: Condition) -> str | None:
    _prefer_indexes(connection)
    query = _rows(condition, 1)
    rows = _keyless(connection, query) or _heads(connection, query, condition, "")
    return rows[0].session if rows else None


def _rows(condition: Condition, count: int) -> Any:
    return sa.select(outbox.c.session, *_INDEX_ORDER).where(condition).order_by(*_INDEX_ORDER).limit(count)


def _keyless(connection: sa.Connection, query: Any) -> list[Any]:
    return list(connection.execute(query.where(_IS_UNSENT, outbox.c.key.is_(None))))


def _heads(connection: sa.Connection, query: Any, condition: Condition, after: str) -> list[Any]:
    """Applies the query to the first unsent rows of the keys after this one, page by page, until it finds any."""
    while page := connection.execute(_page(condition, after)).all():
        is_head = outbox.c.position.in_([position for _, position in page])
        rows = list(connection.execute(query.where(is_head, _FIRST_IS_UNSENT.is_not(True))))
        if rows or len(page) < _PAGE_KEYS:
            return rows
        after = page[-1].key
    return []


def _page(condition: Condition, after: str) -> Any:
    """Selects keys that may have a matching row, each with its first unsent position."""

    def first(column: Any, *conditions: Condition) -> Any:
        return sa.select(column).where(_IS_UNSENT, *conditions).order_by(*_INDEX_ORDER).limit(1).scalar_subquery()

    stops = condition | (outbox.c.position % _JUMP_STRIDE == 0)
    start = first(outbox.c.key, stops, outbox.c.key > after)
    keys = sa.select(start.label("key"), sa.literal_column("1").label("number")).cte("unsent_keys", recursive=True)
    following = sa.select(first(outbox.c.key, stops, outbox.c.key > keys.c.key), keys.c.number + 1)
    keys = keys.union_all(following.where(keys.c.key.is_not(None), keys.c.number < _PAGE_KEYS))
    head = first(outbox.c.position, outbox.c.key >= keys.c.key)
    return sa.select(keys.c.key, head).where(keys.c.key.is_not(None)).order_by(keys.c.number)
