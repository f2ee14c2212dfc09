"""Remembers and restores the database role and search path of a PostgreSQL connection, which a step may change, as for a tenant."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator

import sqlalchemy as sa

# Setting the first resets the second.
_NAMES = ("session_authorization", "role", "search_path")
_READ = sa.text("SELECT " + ", ".join(f"pg_catalog.current_setting('{name}')" for name in _NAMES))
_SET_LOCAL = sa.text("SELECT pg_catalog.set_config(:name, :value, true)")


class Identity:
    """Remembers the settings under which the step's key was claimed."""

    def __init__(self, connection: sa.Connection) -> None:
        self._connection = connection
        self._original = self._read()
        self._was_changed = False

    @contextlib.contextmanager
    def restored(self) -> Iterator[None]:
        """Afterwards the function's settings apply again, because deferred triggers run at the commit."""
        current = self._read()
        self._was_changed = current != self._original
        self._switch(current, self._original)
        yield
        self._switch(self._original, current)

    def protect_pool(self) -> None:
        """Discards the connection if a change has outlasted the commit: the next step would not find its key."""
        if self._was_changed and self._read() != self._original:
            self._connection.invalidate()

    def _read(self) -> tuple[str, ...]:
        return tuple(self._connection.execute(_READ).one()) if self._connection.dialect.name == "postgresql" else ()

    def _switch(self, old: tuple[str, ...], new: tuple[str, ...]) -> None:
        for name, before, value in zip(_NAMES, old, new, strict=False):
            if value != before or old[0] != new[0]:
                self._connection.execute(_SET_LOCAL, {"name": name, "value": value})
