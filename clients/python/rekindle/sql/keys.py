"""Writes the row that makes a transactional step commit only once: it is inserted before the work, and completed with the result.

Two executions of a step meet at the row's primary key. The second waits for the first, and then finds its result.
"""

from __future__ import annotations

from typing import Any, NamedTuple

import sqlalchemy as sa

from .. import codecs
from ..codecs import exact
from ..errors import OutcomeUnknown, PayloadError, StepError, UsageError
from . import database
from .schema import steps

_RUNNING = b"running"
"""The result while the function runs. Another transaction sees it only if the function has sent COMMIT itself."""


class Key(NamedTuple):
    """Identifies a step, and the incarnation of the role that executes it."""

    key: str
    name: str
    session: str
    incarnation: int

    def claim(self, connection: sa.Connection, *, as_failed: bool = False) -> tuple[Any] | None:
        """Locks the row and returns None, or returns the result of an execution that has committed.

        Raises:
            StepError: A later incarnation has reported that the step failed.
            OutcomeUnknown: An execution has committed a part of its work.
        """
        database.require_transaction(connection, steps)
        written = {"incarnation": self.incarnation, "written_ms": database.now_ms(), "result": None if as_failed else _RUNNING}
        is_free = steps.c.content_type.is_(None) & steps.c.result.is_(None) & (steps.c.incarnation <= self.incarnation)
        insert = database.upsert(connection, steps).values(self._asdict() | written)
        insert = insert.on_conflict_do_update(index_elements=["key", "name"], set_=written, where=is_free)
        if connection.execute(insert.returning(steps.c.key)).first():
            return None
        row = connection.execute(sa.select(steps).where(self._is_row())).one()
        if row.content_type is None and row.result is not None:
            raise OutcomeUnknown(f"the function of `{self.name}` has sent COMMIT itself, and has not returned")
        if row.content_type is None:
            raise StepError(f"transaction `{self.name}` did not run: it has failed in a later incarnation of its role")
        return (exact.decode(row.content_type, row.result),)

    def store(self, connection: sa.Connection, result: Any) -> None:
        """Completes the claimed row."""
        try:
            content_type, body = codecs.join(codecs.check_size(exact.encode_shared(result), "it", codecs.LOGGED_BYTES))
        except PayloadError as error:
            raise type(error)(f"transaction `{self.name}` is rolled back: its result cannot be saved: {error}") from None
        update = steps.update().where(self._is_row(), steps.c.result == _RUNNING)
        if not connection.execute(update.values(content_type=content_type, result=body)).rowcount:
            raise UsageError(f"transaction `{self.name}` rolled itself back; raise an exception instead")

    def _is_row(self) -> sa.ColumnElement[bool]:
        return (steps.c.key == self.key) & (steps.c.name == self.name)
