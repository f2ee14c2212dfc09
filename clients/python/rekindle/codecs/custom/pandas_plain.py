"""pandas frames as JSON that other programs can read: `columns`, `dtypes`, the rows in `data`, and any `index`."""

from __future__ import annotations

import contextlib
from importlib import import_module
from typing import Any

from ...errors import PayloadError

pandas: Any = import_module("pandas")

_KEYS = frozenset({"columns", "dtypes", "data"})


def encode_frame(frame: Any) -> dict[str, Any]:
    """Describes a frame. A missing value is null."""
    if not all(isinstance(name, str | int | float | None) for name in frame.columns.tolist()):
        raise PayloadError("the columns of a data frame in an input, result or message need strings or numbers as names")
    document = _table(frame.columns.tolist(), [column for _, column in frame.items()], len(frame))
    index = frame.index
    if not index.identical(pandas.RangeIndex(len(frame))):
        levels = [index.get_level_values(level) for level in range(index.nlevels)]
        document["index"] = _table(list(index.names), levels, len(frame))
    return document


def decode_frame(document: Any) -> Any:
    """Also accepts a list of rows, or an object of columns."""
    if not isinstance(document, list | dict):
        raise TypeError("it is neither a list of rows nor an object of columns")
    if not _is_table(document):
        return pandas.DataFrame(document)
    index = pandas.RangeIndex(len(document["data"]))
    if levels := document.get("index"):
        index = pandas.MultiIndex.from_arrays(_columns(levels), names=levels["columns"])
        index = index if index.nlevels > 1 else index.get_level_values(0)
    return assemble(_columns(document), index, document["columns"])


def encode_series(series: Any) -> dict[str, Any]:
    """Describes a series as a frame with one column."""
    return encode_frame(series.to_frame(series.name))


def decode_series(document: Any) -> Any:
    """Also accepts a list or an object of values."""
    if not isinstance(document, list | dict):
        raise TypeError("it is neither a list nor an object")
    return decode_frame(document).iloc[:, 0] if _is_table(document) else pandas.Series(document)


def assemble(columns: list[Any], index: Any, names: Any) -> Any:
    """Builds a frame by position, because labels may repeat."""
    frame = pandas.DataFrame(dict(enumerate(columns)), index=pandas.RangeIndex(len(index)))
    frame.index, frame.columns = index, names
    return frame


def cells(column: Any) -> list[Any]:
    """The values of a series or an index, with None for missing ones."""
    return [None if is_missing else value for value, is_missing in zip(column.tolist(), column.isna(), strict=True)]


def dtype_name(dtype: Any) -> str:
    """The name that leads back to a dtype."""
    # "string[pyarrow]" names another dtype than the Arrow string that prints so.
    for name in (str(dtype), str(dtype).replace("string[", "utf8[")):
        with contextlib.suppress(TypeError, NotImplementedError):
            if pandas.api.types.pandas_dtype(name) == dtype:
                return name
    raise PayloadError(f"cannot encode a pandas column of dtype {dtype}: convert it with `.astype()`")


def _is_table(document: Any) -> bool:
    return isinstance(document, dict) and _KEYS.issubset(document)


def _table(names: list[Any], columns: list[Any], length: int) -> dict[str, Any]:
    values = [_values(column) for column in columns]
    rows = [[column[row] for column in values] for row in range(length)]
    return {"columns": names, "dtypes": [_dtype(column.dtype) for column in columns], "data": rows}


def _values(column: Any) -> list[Any]:
    textual = (pandas.Timedelta, pandas.Period)
    return [str(value) if isinstance(value, textual) else value for value in cells(column)]


def _dtype(dtype: Any) -> Any:
    if isinstance(dtype, pandas.CategoricalDtype):
        categories = dtype.categories
        return {"categories": _values(categories), "dtype": _dtype(categories.dtype), "ordered": dtype.ordered}
    return str(dtype) if isinstance(dtype, pandas.StringDtype) else dtype_name(dtype)


def _columns(table: dict[str, Any]) -> list[Any]:
    return [_column([row[at] for row in table["data"]], dtype) for at, dtype in enumerate(table["dtypes"])]


def _column(values: list[Any], dtype: Any) -> Any:
    if not isinstance(dtype, dict):
        return pandas.Series(values, dtype=dtype)
    codes = {category: code for code, category in enumerate(dtype["categories"])} | {None: -1}
    categories = _column(dtype["categories"], dtype["dtype"])
    return pandas.Series(pandas.Categorical.from_codes([codes[value] for value in values], categories, dtype["ordered"]))
