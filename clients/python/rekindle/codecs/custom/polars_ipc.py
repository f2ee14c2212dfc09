"""Encodes and restores polars frames and series as Arrow IPC streams. A client may also send JSON rows or columns."""

from __future__ import annotations

from importlib import import_module
from typing import Any

from ...errors import PayloadError
from .codec import Codec, reinitialise

polars: Any = import_module("polars")


def _encode_frame(frame: Any) -> Any:
    if polars.Object in frame.dtypes:
        raise PayloadError("cannot encode a polars column of dtype Object: convert it to another dtype")
    return frame.rechunk().write_ipc_stream(None).getvalue()


def _decode_frame(data: Any) -> Any:
    return polars.read_ipc_stream(data) if isinstance(data, bytes) else polars.DataFrame(data, infer_schema_length=None)


def _encode_series(series: Any) -> Any:
    return _encode_frame(series.to_frame())


def _decode_series(data: Any) -> Any:
    return _decode_frame(data).to_series() if isinstance(data, bytes) else polars.Series(values=data)


def _series_contents(series: Any) -> Any:
    """A stream also has the bytes under nulls, and the buffers of the strings that a filter has dropped."""
    return [series.name, str(series.dtype), (series.to_physical() if series.dtype.is_temporal() else series).to_list()]


def _frame_contents(frame: Any) -> Any:
    return dict(enumerate(map(_series_contents, frame.get_columns())))


_FRAME, _SERIES = (_encode_frame, _decode_frame), (_encode_series, _decode_series)
CODECS = {
    "DataFrame": Codec("polars.DataFrame", *_FRAME, _FRAME, reinitialise, _frame_contents),
    "Series": Codec("polars.Series", *_SERIES, _SERIES, reinitialise, _series_contents),
}
