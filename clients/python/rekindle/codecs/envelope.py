"""Writes and reads *envelopes*: a JSON document followed by raw buffers, for values that JSON cannot hold, such as bytes and arrays.

Layout: the document's length (4 bytes, big-endian), the document, and the buffers, each aligned to 16 bytes. In the
document, an object `{"$rk": [kind, ...]}` stands for a value of that kind. Its other keys are *notes*, which version 0.3
and earlier ignore.
"""

from __future__ import annotations

import json
import math
import re
from collections.abc import Callable, Mapping, Sequence
from functools import lru_cache
from importlib import import_module
from typing import Any

from ..errors import PayloadError

JSON = "application/json"
TAG = "$rk"

Body = bytes | bytearray
Part = bytes | bytearray | memoryview
Encoded = tuple[str, Sequence[Part]]
"""A content type and the pieces of the body. The pieces may share memory with the encoded value."""
Substitute = Callable[[Any], Callable[[], Any] | str | None]
"""Given a value that cannot be encoded, returns a call that yields it in another process, a placeholder, or None."""

_ALIGNMENT = 16
_USER_DEFINED = 2

scan: Callable[[str, int], tuple[Any, int]] = vars(json.JSONDecoder())["scan_once"]
"""Parses the JSON value at an index and returns its end too. Raises `StopIteration` if no value starts there."""


def _refuse(value: Any) -> Any:
    raise TypeError


# `json` builds such an encoder for each call, which takes longer than encoding a small value.
_make_encoder: Any = getattr(json.encoder, "c_make_encoder", None)
dump_pieces = _make_encoder and _make_encoder(
    None, _refuse, json.encoder.encode_basestring, None, ":", ",", False, False, False
)
"""Given a value and 0, returns the pieces of its compact JSON. None if the interpreter lacks the C encoder."""


def parse(text: str) -> Any:
    """Like `json.loads`, but faster for small documents."""
    try:
        value, end = scan(text, 0)
    except StopIteration:
        end = -1
    # Surrounding whitespace and errors take the slower way.
    return value if end == len(text) else json.loads(text)


def size(encoded: Encoded) -> int:
    """The length of the body."""
    parts = encoded[1]
    return len(parts[0]) if len(parts) == 1 else sum(map(len, parts))


def join(encoded: Encoded) -> tuple[str, bytes]:
    """Copies the body into one piece."""
    return encoded[0], b"".join(encoded[1])


def dump(document: Any, default: Callable[[Any], Any] | None = None) -> bytes:
    """Serialises compact UTF-8 JSON."""
    if default is None and dump_pieces:
        text = "".join(dump_pieces(document, 0))
    else:
        encoder = json.JSONEncoder(ensure_ascii=False, allow_nan=False, separators=(",", ":"), default=default)
        text = encoder.encode(document)
    # For a lone surrogate, Python's escape is also JSON's.
    return text.encode(errors="backslashreplace")


class Writer:
    """Collects the buffers of one envelope."""

    def __init__(self, set_order: bool = False, substitute: Substitute | None = None, has_notes: bool = True) -> None:
        self.has_notes = has_notes
        self.names_members = has_notes
        self.substitute = substitute
        self.set_order = set_order
        self.is_for_digest = False
        self.is_as_digested = False
        self.stores_secrets = True
        self.table_levels = 0
        self.masked_digits: Sequence[str] = ()
        """The agent's mask would damage a number that contains one of them."""
        self.has_registered_codec = False
        self.has_zones = False
        self.is_in_codec = False
        self.tags = 0
        self._parts: list[Part] = []
        self._length = 0

    def tag(self, kind: str, *fields: Any) -> dict[str, Any]:
        """Returns the placeholder for a value."""
        self.tags += 1
        return {TAG: [kind, *fields]}

    def call(self, function: str, *arguments: Any) -> dict[str, Any]:
        """Stands for the result of the function with this name. Only the exact encoding has calls."""
        return self.tag("call", function, arguments)

    def each(self, function: str, *columns: Any) -> dict[str, Any]:
        """Stands for `list(map(function, *columns))`."""
        return self.call("builtins:list", self.call("builtins:map", self.tag("name", function), *columns))

    def repeat(self, value: Any) -> dict[str, Any]:
        """Stands for an endless column of one value."""
        return self.call("itertools:repeat", value)

    def buffer(self, kind: str, data: Part, *fields: Any) -> dict[str, Any]:
        """Appends `data` without copying it."""
        if padding := -self._length % _ALIGNMENT:
            self._parts.append(bytes(padding))
        offset = self._length + padding
        self._parts.append(data)
        self._length = offset + len(data)
        return self.tag(kind, offset, len(data), *fields)

    def array(self, array: Any, kind: str = "ndarray") -> dict[str, Any]:
        """Appends a numpy array. Only an array that is not C-contiguous is copied."""
        import numpy

        if array.dtype.hasobject:
            raise PayloadError(f"cannot encode a numpy array of dtype {array.dtype}: convert it with `.tolist()`")
        data = numpy.ascontiguousarray(array).reshape(-1).view(numpy.uint8).data if array.nbytes else b""
        return self.buffer(kind, data, repr(_describe(array.dtype)), list(array.shape))

    def number(self, value: float) -> Any:
        """Returns an int or float, or a placeholder if JSON parsers would reject it."""
        if self.masked_digits and (isinstance(value, float) or value.bit_length() < 2000) and any(it in repr(value) for it in self.masked_digits):
            kind, text = ("int", hex(value)) if isinstance(value, int) else ("float", repr(value))
            return self.tag(kind, re.sub(r"(?<=\d)(?=\d)", "_", text))
        if isinstance(value, int):
            return value if value.bit_length() < 2000 else self.tag("int", hex(value))
        return value if math.isfinite(value) else self.tag("float", float.__repr__(value))

    def finish(self, content_type: str, document: bytes) -> Encoded:
        """Returns the envelope, or plain JSON if the document has no placeholders."""
        if not self.tags:
            return JSON, (document,)
        return content_type, assemble(document, self._parts)


def split(body: Part) -> tuple[bytes, memoryview]:
    """Returns the document of an envelope, and its buffers."""
    end = 4 + int.from_bytes(body[:4], "big")
    return bytes(body[4:end]), memoryview(body)[end + -end % _ALIGNMENT :]


def assemble(document: bytes, buffers: Sequence[Part]) -> list[Part]:
    """The inverse of `split`."""
    padding = bytes(-(4 + len(document)) % _ALIGNMENT)
    return [len(document).to_bytes(4, "big") + document + padding, *buffers]


def read(body: Part, kinds: Mapping[str, Callable[..., Any]]) -> Any:
    """Parses an envelope. `kinds` builds values from the fields of placeholders other than buffers and numbers."""
    text, buffers = split(body)

    def build(document: dict[str, Any]) -> Any:
        if TAG not in document:
            return document
        kind, *fields = document.pop(TAG)
        if kind in _NUMBERS:
            return _NUMBERS[kind](*fields)
        if kind not in _BUFFERS:
            return kinds[kind](*fields, **document)
        offset, length, *rest = fields
        data = buffers[offset : offset + length]
        if len(data) != length:
            raise ValueError("a buffer is truncated")
        return _BUFFERS[kind](data, *rest)

    return json.loads(text, object_hook=build)


def _describe(dtype: Any) -> Any:
    """numpy describes the types of other packages, such as bfloat16, as raw bytes, so those go by their names."""
    from numpy.lib.format import dtype_to_descr

    if not _has_extension(dtype):
        return dtype_to_descr(dtype)
    if dtype.names is not None:
        formats, offsets = zip(*((_describe(dtype.fields[it][0]), dtype.fields[it][1]) for it in dtype.names))
        return {"names": dtype.names, "formats": formats, "offsets": offsets, "itemsize": dtype.itemsize}
    if dtype.subdtype is not None:
        return {"base": _describe(dtype.base), "shape": dtype.shape}
    if dtype.type.__module__ != "ml_dtypes" or not dtype.isnative:
        raise PayloadError(f"cannot encode a numpy array of dtype {dtype}: convert it with `.astype()`")
    return dtype.name


def _has_extension(dtype: Any) -> bool:
    if dtype.names is not None:
        return any(_has_extension(dtype[name]) for name in dtype.names)
    return bool(dtype.base.isbuiltin == _USER_DEFINED or (dtype.subdtype and _has_extension(dtype.base)))


def _dtype(description: Any) -> Any:
    import numpy
    from numpy.lib.format import descr_to_dtype

    if isinstance(description, dict):
        if "base" in description:
            return numpy.dtype((_dtype(description["base"]), description["shape"]))
        fields: Any = description | {"formats": [_dtype(it) for it in description["formats"]]}
        return numpy.dtype(fields)
    if isinstance(description, str) and description[:1].isalpha() and description not in numpy.sctypeDict:
        # The import registers its types with numpy.
        import_module("ml_dtypes")
    return descr_to_dtype(description)


@lru_cache(maxsize=64)
def _literal(text: str) -> Any:
    from ast import literal_eval

    return literal_eval(text)


def _array(data: memoryview, description: str, shape: list[int]) -> Any:
    import numpy

    dtype = _dtype(_literal(description))
    if dtype.hasobject:
        raise ValueError("arrays of objects are not supported")
    return numpy.ndarray(shape, dtype, bytearray(data) if data.readonly else data)


_NUMBERS: dict[str, Callable[..., Any]] = {"int": lambda text: int(text, 16), "float": float}
_BUFFERS: dict[str, Callable[..., Any]] = {
    "bytes": bytes,
    "bytearray": bytearray,
    "ndarray": _array,
    "numpy-scalar": lambda *fields: _array(*fields)[()],
}
