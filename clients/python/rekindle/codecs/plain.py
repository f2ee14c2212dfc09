"""Implements the plain encoding of inputs, results and messages: JSON that any program can read. Bytes, arrays and non-finite numbers use
an envelope, which appends raw buffers to the JSON.
"""

from __future__ import annotations

import dataclasses
import json
from collections import deque
from collections.abc import Callable, Mapping, MappingView, Sequence, Set
from datetime import date, datetime, time, timedelta
from enum import Enum
from functools import lru_cache, partial
from typing import Any
from zlib import crc32

from ..errors import PayloadError, summary
from . import attrs_classes, custom, envelope, zones
from .custom.codec import Codec
from .envelope import JSON, TAG, Body, Encoded, Part, Writer, dump_pieces

BYTES = "application/octet-stream"
BINARY = "application/vnd.rekindle.binary"

TEXT_TYPES = frozenset(
    {"decimal.Decimal", "uuid.UUID", "fractions.Fraction", "pathlib.PurePath", "builtins.complex"}
    | {f"ipaddress.IPv{version}{kind}" for version in "46" for kind in ("Address", "Network", "Interface")}
)
"""Types for which `cls(str(value)) == value`. They are named so that their modules need not be imported."""

_NO_VALUE: Encoded = ("", ())
_JSON_TYPES = frozenset({dict, list, tuple, str})


class JsonText(str):
    """A whole payload that is already JSON. Parsing and encoding it again would round its numbers."""


@dataclasses.dataclass(frozen=True)
class Verbatim:
    """A whole payload that is already encoded."""

    content_type: str
    body: bytes


def encode(value: Any, create_writer: Callable[[], Writer] = Writer, has_parameters: bool = True) -> Encoded:
    """Encodes a value. `has_parameters` is false if the body is stored without its content type.

    Raises:
        PayloadError: Its type is not supported.
    """
    if value is None:
        return _NO_VALUE
    if type(value) is int and value.bit_length() < 64:
        return JSON, (b"%d" % value,)
    if type(value) is bytes:
        return BYTES, (value,)
    if type(value) in _JSON_TYPES and dump_pieces:
        try:
            return JSON, ("".join(dump_pieces(value, 0)).encode(),)
        except (TypeError, ValueError, RecursionError):
            pass
    if type(value) is Verbatim:
        return value.content_type, (value.body,)
    if type(value) is JsonText:
        return JSON, (value.encode(errors="backslashreplace"),)
    try:
        try:
            writer = create_writer()
            document = envelope.dump(value, lambda item: _converter(item.__class__)(item, writer))
        except PayloadError:
            raise
        except (TypeError, ValueError):
            # The C encoder has no hook for unusual keys and numbers.
            writer = create_writer()
            document = envelope.dump(_normalise(value, writer))
        parameter = None
        if writer.has_zones:
            writer = create_writer()
            normal = _normalise(value, writer)
            parameter = zones.parameter(BINARY, normal) if has_parameters and writer.has_zones else None
            document = envelope.dump(normal if parameter else zones.inline(normal))
    except RecursionError:
        raise PayloadError("cannot encode a value that contains itself or is nested too deeply") from None
    if writer.tags and document.count(f'"{TAG}":'.encode()) != writer.tags:
        raise PayloadError(f"the key {TAG!r} is reserved in values that contain bytes or arrays")
    content_type, parts = writer.finish(BINARY, document)
    return content_type + (parameter or ""), parts


def encode_text(value: Any) -> tuple[str, bytes]:
    """Like `encode`, for a place that keeps only the text of JSON."""
    return envelope.join(encode(value, has_parameters=False))


def is_json(content_type: str) -> bool:
    """Whether it is JSON's content type, with or without the parameters that SDKs add."""
    return content_type.partition(";")[0] == JSON


class VaryingParts(list[Part]):
    """A body that differs each time that its value is encoded."""

    repeatable: Sequence[Part]
    """The same body without the values whose codecs cause that."""


def encode_message(value: Any) -> Encoded:
    """Like `encode`, for a payload that a replay compares. The body may be `VaryingParts`."""
    if not custom.has_registered():
        return encode(value)
    writers: list[Writer] = []

    def create_writer(is_for_digest: bool = False) -> Writer:
        writers.append(Writer())
        writers[-1].is_for_digest = is_for_digest
        return writers[-1]

    encoded = encode(value, create_writer)
    if not (writers and writers[-1].has_registered_codec):
        return encoded
    repeatable = encode(value, partial(create_writer, True))
    if envelope.join(repeatable) == envelope.join(encoded):
        return encoded
    parts = VaryingParts(encoded[1])
    parts.repeatable = repeatable[1]
    return encoded[0], parts


def encode_question(value: Any) -> Encoded:
    """Like `encode_message`, for a payload that is only shown. Its content type is part of the question's identity."""
    content_type, parts = encode_message(value)
    return zones.without_parameter(content_type), parts


def digest_field(encoded: Encoded) -> str:
    """The field of a frame that stands for a varying body in a replay's comparison, with its leading comma."""
    parts = encoded[1]
    return f',"digest":{crc32(b"".join(parts.repeatable))}' if type(parts) is VaryingParts else ""


def parse(content_type: str, body: Body) -> Any:
    """Parses a payload. A body of an unknown content type is returned as bytes."""
    try:
        if content_type == JSON:
            return envelope.parse(body.decode())
        if zones.without_parameter(content_type) == BINARY:
            return envelope.read(body, {})
        if not content_type:
            return None
        media_type = content_type.partition(";")[0].strip().lower()
        if media_type == JSON or media_type.endswith("+json"):
            return json.loads(body)
        return body.decode() if media_type.startswith("text/") else bytes(body)
    except Exception as error:
        raise PayloadError(f"malformed {content_type}: {summary(error)}") from None


def lineage(cls: type) -> set[str]:
    """The names of a class and its bases, each after its top-level package: `numpy.ndarray`."""
    return {f"{base.__module__.partition('.')[0]}.{base.__name__}" for base in cls.__mro__}


def is_secret(cls: type) -> bool:
    """Whether it is one of pydantic's classes whose content is never shown."""
    return not lineage(cls).isdisjoint(("pydantic.SecretStr", "pydantic.SecretBytes", "pydantic.Secret"))


def _normalise(value: Any, writer: Writer) -> Any:
    if value is None or isinstance(value, str | bool):
        return value
    if isinstance(value, int | float):
        return writer.number(value)
    if isinstance(value, list | tuple):
        return [_normalise(item, writer) for item in value]
    if isinstance(value, dict):
        return {_key(key, writer): _normalise(item, writer) for key, item in value.items()}
    convert = _converter(value.__class__)
    if writer.is_in_codec or getattr(convert, "func", None) is not _custom:
        return _normalise(convert(value, writer), writer)
    # A codec parses its own text, so its times must stay as they are.
    writer.is_in_codec = True
    normal = _normalise(convert(value, writer), writer)
    writer.is_in_codec = False
    return normal


def _key(key: Any, outer: Writer) -> str:
    writer = Writer()
    document = _normalise(key, writer)
    outer.has_zones |= writer.has_zones
    if writer.tags:
        raise PayloadError(f"cannot encode {key!r} as a JSON key")
    return document if isinstance(document, str) else envelope.dump(document).decode()


def _sorted(items: Set[Any]) -> list[Any]:
    """Orders a set, so that a replay sends the same bytes."""
    return sorted(items, key=lambda item: (0, item) if type(item) is int else (1, repr(item)))


@lru_cache(maxsize=1024)
def _converter(cls: type) -> Callable[[Any, Writer], Any]:
    """Returns the function that takes an instance of `cls` one level closer to JSON."""
    if (codec := custom.find(cls)) and codec.plain:
        return partial(_custom, codec, codec.plain[0])
    names = lineage(cls)
    if issubclass(cls, Enum):
        return lambda value, _: value.value
    if dataclasses.is_dataclass(cls):
        fields = [field.name for field in dataclasses.fields(cls)]
        return lambda value, _: {name: getattr(value, name) for name in fields}
    if "pydantic.BaseModel" in names:
        by_alias = not _has_write_only_alias(getattr(cls, "__pydantic_core_schema__", None))
        return lambda value, _: _dump_model(value, by_alias)
    if issubclass(cls, bytes | bytearray | memoryview):
        return lambda value, writer: writer.buffer("bytes", bytes(value))
    if "numpy.ndarray" in names and "numpy.MaskedArray" not in names:
        return lambda value, writer: writer.array(value)
    if names & {"numpy.datetime64", "numpy.timedelta64"}:
        return _numpy_time
    if "numpy.generic" in names and not names & {"numpy.longdouble", "numpy.clongdouble"}:
        return _numpy_item
    if names & TEXT_TYPES:
        return lambda value, _: str(value)
    if issubclass(cls, datetime | time):
        return _moment
    if issubclass(cls, date):
        return lambda value, _: value.isoformat()
    if issubclass(cls, timedelta):
        return lambda value, _: value.total_seconds()
    if issubclass(cls, Mapping):
        return lambda value, _: dict(value)
    if issubclass(cls, deque | range | MappingView):
        return lambda value, _: list(value)
    if issubclass(cls, Set):
        return lambda value, _: _sorted(value)
    if (declared := attrs_classes.fields(cls)) is not None:
        return lambda value, _: {name: getattr(value, name) for name in declared if hasattr(value, name)}
    if is_secret(cls):
        raise PayloadError(
            f"a `{cls.__name__}` cannot be in an input, result, message, signal or output, because those are shown: "
            "let the step that needs the secret load it"
        )
    # pydantic would replace any other secret with asterisks.
    if cls.__module__.startswith("pydantic") and not hasattr(cls, "get_secret_value"):
        from pydantic_core import to_jsonable_python

        return lambda value, _: to_jsonable_python(value)
    raise unsupported(cls)


custom.on_register.append(_converter.cache_clear)


def _custom(codec: Codec, convert: Callable[[Any], Any], value: Any, writer: Writer) -> Any:
    writer.has_registered_codec |= codec.is_registered
    try:
        converted = convert(value)
        return None if writer.is_for_digest and codec.varies(value, converted, encode) else converted
    except PayloadError:
        raise
    except Exception as error:
        raise PayloadError(f"cannot encode a value of type `{type(value).__qualname__}`: {summary(error)}") from None


def _moment(value: datetime | time, writer: Writer) -> str:
    text = value.isoformat() if writer.is_in_codec else zones.text_of(value)
    writer.has_zones |= type(text) is zones.Zoned
    return text


def _numpy_item(value: Any, writer: Writer) -> Any:
    if getattr(value.dtype, "names", None):
        return [value[name] for name in value.dtype.names]
    return value.item()


def _numpy_time(value: Any, writer: Writer) -> Any:
    """For the units that `datetime` and `timedelta` lack, such as nanoseconds, `item` returns a bare count."""
    item = value.item()
    if not isinstance(item, int):
        return item
    if value.dtype.kind == "M":
        return str(value)
    try:
        return float(value / type(value)(1, "s"))
    except TypeError:
        raise PayloadError(f"cannot encode {value!r} as seconds: convert it to days or a shorter unit") from None


def _dump_model(model: Any, by_alias: bool) -> Any:
    try:
        return model.model_dump(by_alias=by_alias, round_trip=True)
    except (TypeError, ValueError) as error:
        raise PayloadError(f"cannot encode a value of type `{type(model).__qualname__}`: {summary(error)}") from None


def _has_write_only_alias(schema: Any) -> bool:
    """Whether a pydantic schema writes some field under a name that its validation would not read."""
    if isinstance(schema, list | tuple):
        return any(map(_has_write_only_alias, schema))
    if not isinstance(schema, dict):
        return False
    written, read = schema.get("serialization_alias"), schema.get("validation_alias")
    if isinstance(written, str) and written != read and not (isinstance(read, list) and [written] in read):
        return True
    return any(map(_has_write_only_alias, schema.values()))


def unsupported(cls: type) -> PayloadError:
    """The error for a value that no encoding supports."""
    return PayloadError(
        f"cannot encode a value of type `{cls.__module__}.{cls.__qualname__}`: "
        "use JSON values, containers, dataclasses, attrs classes, pydantic models, bytes or numpy arrays, or `rekindle.register_codec`"
    )
