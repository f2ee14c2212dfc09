"""Converts pandas frames and series to and from JSON that other programs can read: `columns`, `dtypes`, the rows in `data`, and any
`index`.
"""

from __future__ import annotations

import contextlib
from importlib import import_module
from typing import Any

from ...errors import PayloadError

pandas: Any = import_module("pandas")

_KEYS = frozenset({"columns", "dtypes", "data"})


def encode_frame(frame: Any) -> dict[str, Any]:
    """Describes a frame. A missing value is null."""
    names = frame.columns
    document = _table([_value(name) for name in names.tolist()], [column for _, column in frame.items()], len(frame))
    if not frame.index.identical(pandas.RangeIndex(len(frame))):
        document["index"] = _encode_index(frame.index)
    is_simple = all(isinstance(name, str | int | float | None) for name in names.tolist())
    if not is_simple or names.names != [None] or isinstance(names, pandas.CategoricalIndex):
        document["column_index"] = _encode_index(names)
    return document


def decode_frame(document: Any) -> Any:
    """Also accepts a list of rows, or an object of columns."""
    if not isinstance(document, list | dict):
        raise TypeError("it is neither a list of rows nor an object of columns")
    if isinstance(document, list) or not _is_table(document):
        return pandas.DataFrame(document)
    index = _decode_index(rows) if (rows := document.get("index")) else pandas.RangeIndex(len(document["data"]))
    names = _decode_index(labels) if (labels := document.get("column_index")) else document["columns"]
    return assemble(_columns(document), index, names)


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


def _encode_index(index: Any) -> dict[str, Any]:
    table = _table(list(index.names), [index.get_level_values(level) for level in range(index.nlevels)], len(index))
    frequency = None if isinstance(index, pandas.PeriodIndex) else getattr(index, "freq", None)
    # A custom calendar has no name that leads back to it.
    with contextlib.suppress(ValueError):
        if frequency is not None and pandas.tseries.frequencies.to_offset(frequency.freqstr) == frequency:
            table["freq"] = frequency.freqstr
    return table


def _decode_index(table: dict[str, Any]) -> Any:
    index = pandas.MultiIndex.from_arrays(_columns(table), names=table["columns"])
    index = index if index.nlevels > 1 else index.get_level_values(0)
    return type(index)(index, freq=table["freq"]) if "freq" in table else index


def _is_table(document: Any) -> bool:
    return isinstance(document, dict) and _KEYS.issubset(document)


def _table(names: list[Any], columns: list[Any], length: int) -> dict[str, Any]:
    values = [_values(column) for column in columns]
    rows = [[column[row] for column in values] for row in range(length)]
    return {"columns": names, "dtypes": [_dtype(column.dtype) for column in columns], "data": rows}


def _values(column: Any) -> list[Any]:
    return [_value(value) for value in cells(column)]


def _value(value: Any) -> Any:
    if isinstance(value, pandas.Interval):
        value = value.left, value.right
    if type(value) is tuple:
        return [_value(part) for part in value]
    return str(value) if isinstance(value, pandas.Timedelta | pandas.Period) else value


def _hashable(value: Any) -> Any:
    return tuple(value) if isinstance(value, list) else value


def _dtype(dtype: Any) -> Any:
    if isinstance(dtype, pandas.CategoricalDtype):
        categories = dtype.categories
        return {"categories": _values(categories), "dtype": _dtype(categories.dtype), "ordered": dtype.ordered}
    if isinstance(dtype, pandas.IntervalDtype):
        return {"closed": dtype.closed, "dtype": _dtype(dtype.subtype)}
    return str(dtype) if isinstance(dtype, pandas.StringDtype) else dtype_name(dtype)


def _columns(table: dict[str, Any]) -> list[Any]:
    return [_column([row[at] for row in table["data"]], dtype) for at, dtype in enumerate(table["dtypes"])]


def _column(values: list[Any], dtype: Any) -> Any:
    if not isinstance(dtype, dict):
        return pandas.Series(values, dtype=dtype)
    if "closed" in dtype:
        left, right = (_column([value and value[side] for value in values], dtype["dtype"]) for side in (0, 1))
        return pandas.Series(pandas.arrays.IntervalArray.from_arrays(left, right, dtype["closed"]))
    known = {_hashable(category): code for code, category in enumerate(dtype["categories"])} | {None: -1}
    codes, categories = [known[_hashable(value)] for value in values], _column(dtype["categories"], dtype["dtype"])
    return pandas.Series(pandas.Categorical.from_codes(codes, categories, dtype["ordered"]))
