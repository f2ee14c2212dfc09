"""Converts a pandas or polars data frame to a dict for each row, when it is the items or a result of `App.map`."""

from __future__ import annotations

from typing import Any

from ..codecs.plain import lineage


def as_rows(value: Any) -> Any:
    """Returns a dict for each row of a pandas or polars frame, and any other value as it is."""
    names = lineage(type(value))
    if "polars.DataFrame" in names:
        return value.to_dicts()
    if "pandas.DataFrame" not in names:
        return value
    from ..codecs.custom.pandas_plain import cells

    frame = value.reset_index() if any(name and name not in value.columns for name in value.index.names) else value
    if not frame.columns.is_unique:
        raise ValueError("the columns of the data frame need distinct names")
    rows = zip(*(cells(column) for _, column in frame.items()), strict=True)
    return [dict(zip(frame.columns, row, strict=True)) for row in rows]
