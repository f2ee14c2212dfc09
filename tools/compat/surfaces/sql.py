"""The tables that `rekindle.sql` keeps in the user's database."""

from collections.abc import Iterator
from pathlib import Path

import sqlalchemy as sa

from rekindle import sql


def observe(binary: Path, recorded: set[str]) -> set[str]:
    """The facts of the package that Python imports; PYTHONPATH selects another."""
    return {fact for table in sql.metadata.sorted_tables for fact in _facts(table)}


def _facts(table: sa.Table) -> Iterator[str]:
    yield f"{table.name} primary key: {', '.join(column.name for column in table.primary_key)}"
    # Workers of a release insert no other columns.
    required = sorted(column.name for column in table.columns if not column.nullable and not column.server_default)
    yield f"{table.name} required columns: {', '.join(required)}"
    for column in table.columns:
        for database in ("postgresql", "sqlite"):
            dialect = sa.make_url(f"{database}://").get_dialect()()
            yield f"{table.name}.{column.name} in {database}: {column.type.compile(dialect)}"
        if column.unique:
            yield f"{table.name}.{column.name}: is unique"
