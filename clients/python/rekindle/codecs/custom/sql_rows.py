"""Encodes and restores the rows that SQLAlchemy returns. A restored one has its values and the names of its columns."""

from __future__ import annotations

from importlib import import_module
from typing import Any

from .codec import Codec


def _names(columns: Any) -> list[str]:
    """SQLAlchemy's names may be of subclasses of `str`."""
    return [str.__str__(name) for name in columns]


def _decode(state: Any) -> Any:
    names, values = state
    return import_module("sqlalchemy.engine").result_tuple(names)(values)


def _encode_row(row: Any) -> Any:
    return [_names(row._fields), list(row)]


def _encode_mapping(row: Any) -> Any:
    return [_names(row), list(row.values())]


CODECS = {
    "Row": Codec("sqlalchemy.Row", _encode_row, _decode),
    "RowMapping": Codec("sqlalchemy.RowMapping", _encode_mapping, lambda state: _decode(state)._mapping),
}
