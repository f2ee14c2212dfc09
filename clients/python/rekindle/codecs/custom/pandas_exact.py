"""Encodes and restores pandas values with their dtypes and indexes. Numeric columns travel as arrays, and pyarrow is not needed."""

from __future__ import annotations

from importlib import import_module
from typing import Any

from ...errors import PayloadError
from . import pandas_plain
from .codec import Codec, Snapshot, reinitialise

numpy: Any = import_module("numpy")
pandas: Any = import_module("pandas")

_COPIED_CELLS = range(1 << 13, 1 << 23)


def _encode_column(column: Any) -> list[Any]:
    """Describes the values of a series or an index."""
    dtype, array = column.dtype, column.array
    if isinstance(dtype, numpy.dtype):
        return ["objects", column.tolist()] if dtype.hasobject else ["array", column.to_numpy()]
    if isinstance(dtype, pandas.CategoricalDtype):
        return ["categories", array.codes, dtype.categories, dtype.ordered]
    if isinstance(dtype, pandas.DatetimeTZDtype):
        return ["moments", array.tz_convert(None).to_numpy(), _zone(dtype.tz)]
    values = numpy.asarray(array) if isinstance(dtype, pandas.StringDtype) else None
    # Looking for missing texts is much slower than ruling them out.
    if values is None or pandas.api.types.infer_dtype(values, skipna=False) != "string":
        values = array.to_numpy(dtype=object, copy=True)
        values[numpy.asarray(array.isna())] = None
    if isinstance(dtype, pandas.StringDtype):
        return ["text", values.tolist(), dtype.storage, dtype.na_value is pandas.NA]
    return ["extension", values.tolist(), pandas_plain.dtype_name(dtype)]


def _decode_text(values: list[Any], storage: str, has_na: bool) -> Any:
    return pandas.array(values, pandas.StringDtype(storage) if has_na else pandas.StringDtype(storage, numpy.nan))


_COLUMNS: dict[str, Any] = {
    "array": numpy.array,
    "categories": pandas.Categorical.from_codes,
    "extension": pandas.array,
    "moments": lambda values, zone: pandas.DatetimeIndex(values, copy=True).tz_localize("UTC").tz_convert(zone).array,
    "objects": lambda values: numpy.fromiter(values, object, len(values)),
    "text": _decode_text,
}


def _decode_column(cls: Any, column: list[Any], **options: Any) -> Any:
    values = _COLUMNS[column[0]](*column[1:])
    return cls(values, dtype=values.dtype, **options)


def _zone(zone: Any) -> Any:
    """Before pandas 3, a named zone is one of pytz."""
    return getattr(zone, "zone", None) or zone


def _encode_index(index: Any) -> Any:
    frequency = None if isinstance(index, pandas.PeriodIndex) else getattr(index, "freq", None)
    if frequency is not None and pandas.tseries.frequencies.to_offset(frequency.freqstr) != frequency:
        raise PayloadError(f"cannot encode an index with the frequency {frequency!r}: set its `freq` to None")
    return _encode_column(index), index.name, None if frequency is None else frequency.freqstr


def _decode_index(record: Any) -> Any:
    column, name, frequency = record
    index = _decode_column(pandas.Index, column, name=name, tupleize_cols=False)
    return index if frequency is None else type(index)(index, freq=frequency)


def _encode_series(series: Any) -> Any:
    return _encode_column(series), series.index, series.name, series.attrs


def _decode_series(record: Any) -> Any:
    column, index, name, attributes = record
    series = _decode_column(pandas.Series, column, index=index, name=name)
    series.attrs = attributes
    return series


def _encode_frame(frame: Any) -> Any:
    return [_encode_column(column) for _, column in frame.items()], frame.index, frame.columns, frame.attrs


def _decode_frame(record: Any) -> Any:
    columns, index, names, attributes = record
    frame = pandas_plain.assemble([_decode_column(pandas.Series, column) for column in columns], index, names)
    frame.attrs = attributes
    return frame


def _decode_timestamp(record: Any) -> Any:
    moment, zone = pandas.Timestamp(record[0]), record[1]
    return moment if zone is None else moment.tz_localize("UTC").tz_convert(zone)


def _assign(target: Any, source: Any) -> None:
    reinitialise(target, source)
    target.attrs = source.attrs


def _columns(value: Any) -> list[Any]:
    return [value] if value.ndim == 1 else [column for _, column in value.items()]


def _is_text(column: Any) -> bool:
    return isinstance(column.dtype, pandas.StringDtype) or (column.dtype == object and pandas.api.types.infer_dtype(column) == "string")


def _snapshot(value: Any) -> Snapshot | None:
    """Only texts are slow to encode. A copy would share any other object, so it would change with the original."""
    if value.size not in _COPIED_CELLS or value.attrs:
        return None
    objects = [column for column in _columns(value) if column.dtype.kind == "O" and column.dtype.name != "category"]
    if not (objects and all(map(_is_text, objects))):
        return None
    copy = value.copy()
    copy.index = value.index.copy(deep=True)
    return copy, _outline


def _outline(value: Any) -> Any:
    names = value.name if value.ndim == 1 else value.columns
    index = [_identify(value.index), value.index.name] if _is_text(value.index) else value.index
    return [_identify(it) if _is_text(it) else _encode_column(it) for it in _columns(value)], index, names, value.attrs


def _identify(texts: Any) -> Any:
    """Their addresses. They are immutable, as is an array of Arrow, and the copy keeps them alive."""
    if isinstance(texts.array, pandas.arrays.ArrowStringArray):
        return repr(texts.dtype), id(texts.array.__arrow_array__())
    return repr(texts.dtype), numpy.frombuffer(numpy.ascontiguousarray(texts.array), numpy.uint8)


_INDEXES = ("Index", "CategoricalIndex", "DatetimeIndex", "IntervalIndex", "PeriodIndex", "TimedeltaIndex")
_CONVERSIONS: dict[str, tuple[Any, ...]] = {
    "DataFrame": (_encode_frame, _decode_frame, (pandas_plain.encode_frame, pandas_plain.decode_frame), _assign, None, _snapshot),
    "Series": (_encode_series, _decode_series, (pandas_plain.encode_series, pandas_plain.decode_series), _assign, None, _snapshot),
    **dict.fromkeys(_INDEXES, (_encode_index, _decode_index)),
    "RangeIndex": (
        lambda index: (range(index.start, index.stop, index.step), index.name),
        lambda record: pandas.RangeIndex.from_range(*record),
    ),
    "MultiIndex": (
        lambda index: {"levels": list(index.levels), "codes": list(index.codes), "names": list(index.names)},
        lambda record: pandas.MultiIndex(**record),
    ),
    "Timestamp": (lambda moment: (moment.to_datetime64(), _zone(moment.tz)), _decode_timestamp),
    "Timedelta": (lambda duration: duration.to_timedelta64(), pandas.Timedelta),
    "Period": (
        lambda period: {"ordinal": period.ordinal, "freq": period.freqstr},
        lambda record: pandas.Period(**record),
    ),
    "Interval": (lambda span: (span.left, span.right, span.closed), lambda record: pandas.Interval(*record)),
    "NaTType": (lambda _: None, lambda _: pandas.NaT),
    "NAType": (lambda _: None, lambda _: pandas.NA),
}
CODECS = {name: Codec(f"pandas.{name}", *conversions) for name, conversions in _CONVERSIONS.items()}
