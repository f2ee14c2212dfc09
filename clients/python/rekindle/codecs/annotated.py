"""Builds values from parsed JSON according to a type annotation. pydantic decodes its own types."""

from __future__ import annotations

import collections
import dataclasses
import inspect
import json
import reprlib
import types
import typing
from collections import abc
from collections.abc import Callable
from datetime import date, datetime, time, timedelta
from enum import Enum
from functools import cache, lru_cache, partial
from typing import Any, get_args, get_origin

from ..durations import seconds
from ..errors import PayloadError, summary
from . import attrs_classes, custom, digits, plain, zones
from .envelope import Body
from .plain import TEXT_TYPES, lineage

Decoder = Callable[[Any], Any]
Strictness = bool | None
"""None is the most lenient, and also takes 3.0 for an `int`."""

_JSON_SCALARS = (str, int, float, bool)
_COLLECTIONS: dict[Any, Any] = {
    **{cls: cls for cls in (list, set, frozenset, collections.deque)},
    **dict.fromkeys((abc.Sequence, abc.MutableSequence, abc.Iterable, abc.Collection), list),
    **dict.fromkeys((abc.Set, abc.MutableSet), set),
}
_MAPPINGS: dict[Any, Any] = {
    **{cls: cls for cls in (dict, collections.OrderedDict, collections.Counter)},
    **dict.fromkeys((abc.Mapping, abc.MutableMapping), dict),
    collections.defaultdict: lambda items: collections.defaultdict(None, items),
}


class _Mismatch(Exception):
    def __init__(self, problem: str) -> None:
        self.problem = problem
        self.path = ""


def convert(value: Any, annotation: Any, source: Body | None = None) -> Any:
    """Converts parsed JSON to `annotation`, or raises a `PayloadError` that names the offending field.

    `source` is the JSON text, which has the exact digits of numbers.
    """
    return digits.convert(_convert, value, annotation, source)


def convert_payload(value: Any, annotation: Any, content_type: str, body: Body) -> Any:
    """Like `convert`, for a parsed payload, whose times get their zones."""
    function = partial(zones.convert, _convert, content_type) if zones.are_in(content_type, body) else _convert
    return digits.convert(function, value, annotation, body if plain.is_json(content_type) else None)


def convert_without_whole_floats(value: Any, annotation: Any, source: Body) -> Any:
    """Like `convert`, but refuses 3.0 for an `int`."""
    return digits.convert(partial(_convert, strict=False), value, annotation, source)


def _convert(value: Any, annotation: Any, strict: Strictness = None) -> Any:
    try:
        return _decoder(annotation, strict)(value)
    except _Mismatch as mismatch:
        where = f"`{mismatch.path.lstrip('.')}`: " if mismatch.path else ""
        raise PayloadError(where + mismatch.problem) from None
    except RecursionError:
        raise PayloadError("the value is nested too deeply") from None


def _decoder(annotation: Any, strict: Strictness) -> Decoder:
    """A strict decoder rejects unknown fields and coercions. Unions try those first, to find the closest member."""
    try:
        hash(annotation)
    except TypeError:
        return _build(annotation, strict)
    # Unions are equal regardless of the order of their members, so the arguments are part of the key.
    return _cached(annotation, getattr(annotation, "__args__", None), strict)


@lru_cache(maxsize=2048)
def _cached(annotation: Any, _arguments: object, strict: Strictness) -> Decoder:
    return _build(annotation, strict)


custom.on_register.append(_cached.cache_clear)


def _build(annotation: Any, strict: Strictness) -> Decoder:
    if annotation is Any or annotation is object or isinstance(annotation, typing.TypeVar):
        return lambda value: value
    if annotation is None:
        annotation = type(None)
    origin, arguments = get_origin(annotation) or annotation, get_args(annotation)
    if origin is typing.Annotated:
        if arguments[1] is zones.KEEP:
            return zones.restore
        if any(type(extra).__module__.startswith(("pydantic", "annotated_types")) for extra in arguments[1:]):
            return _pydantic(annotation)
        return _decoder(arguments[0], strict)
    if origin is typing.Union or origin is types.UnionType:
        return _union(annotation, strict)
    if origin is typing.Literal:
        return _literal(annotation, strict)
    if getattr(origin, "_name", None) in ("Required", "NotRequired", "ReadOnly", "Final"):
        return _decoder(arguments[0] if arguments else Any, strict)
    if isinstance(annotation, dataclasses.InitVar):
        return _decoder(annotation.type, strict)
    if hasattr(origin, "__supertype__"):
        return _decoder(origin.__supertype__, strict)
    if type(origin).__name__ == "TypeAliasType":
        bound = dict(zip(origin.__type_params__, arguments, strict=False))
        target = cache(lambda: _decoder(_substitute(origin.__value__, bound), strict))
        return lambda value: target()(value)
    if not isinstance(origin, type):
        raise PayloadError(f"cannot decode to {annotation!r}, which is not a type")
    if (codec := custom.find(origin)) and codec.plain:
        return partial(_custom, origin, codec.plain[1])
    if hasattr(origin, "__get_pydantic_core_schema__") or hasattr(origin, "__pydantic_validator__"):
        return _pydantic(annotation)
    if dataclasses.is_dataclass(origin) or hasattr(origin, "__required_keys__") or hasattr(origin, "_fields"):
        return _record(origin, arguments, strict)
    if attrs_classes.fields(origin) is not None:
        return _record(origin, arguments, strict)
    if origin is tuple:
        return _tuple(arguments, strict)
    if origin in _COLLECTIONS:
        return _collection(_COLLECTIONS[origin], arguments[0] if arguments else Any, strict)
    if origin in _MAPPINGS:
        key, item = (*arguments, Any, Any)[:2]
        return _mapping(_MAPPINGS[origin], key, item, strict)
    return _scalar(origin, strict)


def _name(annotation: Any) -> str:
    if annotation is type(None):
        return "null"
    return annotation.__name__ if isinstance(annotation, type) else str(annotation).replace("typing.", "")


def _expected(what: str, value: Any) -> _Mismatch:
    return _Mismatch(f"expected {what}, got {'no value' if value is None else reprlib.repr(value)}")


def _at(place: str | int, decode: Decoder, value: Any) -> Any:
    try:
        return decode(value)
    except _Mismatch as mismatch:
        mismatch.path = (f"[{place}]" if isinstance(place, int) else f".{place}") + mismatch.path
        raise


def _custom(cls: type, decode: Decoder, value: Any) -> Any:
    try:
        decoded = decode(value)
    except Exception as error:
        raise _Mismatch(f"{cls.__name__} rejects the value: {summary(error)}") from None
    if not isinstance(decoded, cls):
        raise _Mismatch(f"the codec of {cls.__name__} returned a {type(decoded).__name__}")
    return decoded


def _scalar(cls: Any, strict: Strictness) -> Decoder:
    names = lineage(cls)
    accepted: tuple[type, ...] = ()
    build: Decoder = cls
    if issubclass(cls, Enum):
        accepted, build = (str, int, float, bool, list), lambda value: _member(cls, value)
    elif issubclass(cls, date | time):
        accepted, build = (str,), lambda text: _moment(cls, text, strict)
    elif issubclass(cls, timedelta):
        accepted, build = (int, float, str), lambda value: timedelta(seconds=seconds(value))
    elif names & TEXT_TYPES:
        numeric = not strict and hasattr(cls, "__abs__")
        accepted, build = (str, int, float) if numeric else (str,), lambda value: cls(digits.as_written(value))
    elif issubclass(cls, bytes | bytearray):
        accepted, build = (
            (bytes,) if strict else (bytes, str),
            lambda data: cls(data.encode() if type(data) is str else data),
        )
    elif "numpy.ndarray" in names:
        import numpy

        accepted, build = () if strict else (list,), numpy.array
    elif "numpy.timedelta64" in names:
        accepted, build = (int, float), lambda value: cls(round(value * 1e9), "ns")
    elif "numpy.generic" in names:
        accepted = (bool, int, float, str)
    elif issubclass(cls, float):
        accepted = (float,) if strict else (float, int)
    elif issubclass(cls, int) and cls is not bool and strict is None:
        accepted, build = (int, float), lambda value: cls(_whole(value))
    elif cls is not bool:
        accepted = tuple(base for base in (int, str, list, dict) if issubclass(cls, base))

    def decode(value: Any) -> Any:
        if type(value) is cls:
            return value
        if type(value) in accepted:
            try:
                return build(value)
            except PayloadError:
                raise
            except (ValueError, TypeError, ArithmeticError):
                pass
        raise _expected(_name(cls), value)

    return decode


def _whole(number: int | float) -> int:
    """JSON has one kind of number, and other languages may write 3 as 3.0. From 2**53 on, a float may have lost digits."""
    if type(number) is float and not (number.is_integer() and abs(number) < 2**53):
        raise ValueError("it is not an integer")
    return int(number)


def _member(cls: type[Enum], value: Any) -> Enum:
    try:
        return cls(tuple(value) if type(value) is list else value)
    except ValueError:
        # JSON has another type for values such as a `Decimal`.
        for member in cls:
            if plain.encode(member) == plain.encode(value):
                return member
        raise


def _moment(cls: Any, text: str, strict: Strictness) -> Any:
    if strict and issubclass(cls, datetime) and len(text) <= len("2000-01-01"):
        raise ValueError("it is a date")
    return zones.moment(cls, text) if issubclass(cls, datetime | time) else cls.fromisoformat(text)


def _literal(annotation: Any, strict: Strictness) -> Decoder:
    choices = [(choice.value if isinstance(choice, Enum) else choice, choice) for choice in get_args(annotation)]

    def decode(value: Any) -> Any:
        for encoded, choice in choices:
            is_whole = strict is None and type(value) is float and type(encoded) is int
            if (is_whole or type(value) is type(encoded)) and value == encoded:
                return choice
        raise _expected(" or ".join(repr(encoded) for encoded, _ in choices), value)

    return decode


def _union(annotation: Any, strict: Strictness) -> Decoder:
    members = [member for member in get_args(annotation) if member is not type(None)]
    optional = len(members) < len(get_args(annotation))
    if len(members) == 1:
        only = _decoder(members[0], strict)
        return lambda value: None if value is None else only(value)
    modes: list[Strictness] = [True, False, None]
    decoders = [_decoder(member, mode) for mode in modes[: modes.index(strict) + 1] for member in members]

    def decode(value: Any) -> Any:
        if value is None and optional:
            return None
        for candidate in decoders:
            try:
                return candidate(value)
            except _Mismatch:
                continue
        raise _expected(" or ".join(map(_name, members)), value)

    return decode


def _collection(build: Decoder, item_type: Any, strict: Strictness) -> Decoder:
    item = _decoder(item_type, strict)

    def decode(value: Any) -> Any:
        if type(value) is not list:
            raise _expected("a list", value)
        items: list[Any] = []
        try:
            for element in value:
                items.append(item(element))
        except _Mismatch as mismatch:
            mismatch.path = f"[{len(items)}]{mismatch.path}"
            raise
        try:
            return items if build is list else build(items)
        except TypeError:
            raise _expected("hashable items", value) from None

    return decode


def _tuple(arguments: tuple[Any, ...], strict: Strictness) -> Decoder:
    if not arguments or arguments[-1] is ...:
        return _collection(tuple, arguments[0] if arguments else Any, strict)
    items = [_decoder(argument, strict) for argument in arguments]

    def decode(value: Any) -> Any:
        if type(value) is not list or len(value) != len(items):
            raise _expected(f"a list of {len(items)} items", value)
        return tuple(_at(index, items[index], element) for index, element in enumerate(value))

    return decode


def _mapping(build: Decoder, key_type: Any, item_type: Any, strict: Strictness) -> Decoder:
    key, item = _decoder(key_type, strict), _decoder(item_type, strict)
    is_untyped = item_type is Any and (key_type is str or key_type is Any)

    def decode_key(text: str) -> Any:
        try:
            return key(text)
        except _Mismatch as mismatch:
            try:
                return key(json.loads(text))
            except ValueError:
                raise mismatch from None

    def decode(value: Any) -> Any:
        if type(value) is not dict:
            raise _expected("an object", value)
        if is_untyped and {str}.issuperset(map(type, value)):
            return build(value)
        return build({_at(name, decode_key, name): _at(name, item, element) for name, element in value.items()})

    return decode


def _substitute(annotation: Any, bound: dict[Any, Any]) -> Any:
    if isinstance(annotation, typing.TypeVar):
        return bound.get(annotation, Any)
    if bound and get_origin(annotation) and (parameters := getattr(annotation, "__parameters__", ())):
        return annotation[tuple(bound.get(parameter, Any) for parameter in parameters)]
    return annotation


def _record(cls: Any, arguments: tuple[Any, ...], strict: Strictness) -> Decoder:
    """Decodes a dataclass, an attrs class, a TypedDict or a named tuple."""
    positional: tuple[str, ...] = cls._fields if issubclass(cls, tuple) else ()
    computed: list[str] = []
    scalars: dict[str, type] = {}
    of_attrs = attrs_classes.fields(cls)

    # Resolved on first use, because a type may refer to itself.
    @cache
    def layout() -> tuple[dict[str, Decoder], list[str]]:
        try:
            hints = typing.get_type_hints(cls, include_extras=True)
        except NameError as error:
            raise PayloadError(f"cannot resolve the annotations of `{cls.__qualname__}`: {error}") from None
        hints = {name: hint for name, hint in hints.items() if typing.ClassVar not in (hint, get_origin(hint))}
        if positional:
            hints = {name: hints.get(name, Any) for name in positional}
            required = [name for name in positional if name not in cls._field_defaults]
        elif of_attrs is not None:
            hints = {name: hints.get(name, field.type) for name, field in of_attrs.items()}
            computed.extend(name for name, field in of_attrs.items() if not field.init)
            required = [name for name, field in of_attrs.items() if field.is_required]
        elif hasattr(cls, "__dataclass_fields__"):
            fields = [field for name, field in cls.__dataclass_fields__.items() if name in hints]
            hints = {field.name: hints[field.name] for field in fields}
            computed.extend(field.name for field in fields if not field.init)
            missing = dataclasses.MISSING
            required = [
                field.name for field in fields if field.init and field.default is missing is field.default_factory
            ]
        else:
            optional = {
                name for name, hint in hints.items() if getattr(get_origin(hint), "_name", None) == "NotRequired"
            }
            required = sorted(cls.__required_keys__ - optional)
        scalars.update((name, hint) for name, hint in hints.items() if hint in _JSON_SCALARS)
        bound = dict(zip(getattr(cls, "__parameters__", ()), arguments, strict=False))
        return {name: _decoder(_substitute(hint, bound), strict) for name, hint in hints.items()}, required

    def decode(value: Any) -> Any:
        decoders, required = layout()
        if type(value) is list and positional and len(value) <= len(positional):
            value = dict(zip(positional, value, strict=False))
        if type(value) is not dict or (strict and not value.keys() <= decoders.keys()):
            raise _expected(f"an object for {cls.__name__}", value)
        for name in required:
            if name not in value:
                raise _Mismatch(f"the field `{name}` of {cls.__name__} is missing")
        fields = {}
        for name, item in value.items():
            if type(item) is scalars.get(name):
                fields[name] = item
            elif name in decoders:
                fields[name] = _at(name, decoders[name], item)
        later = [(name, fields.pop(name)) for name in computed if name in fields] if computed else ()
        try:
            record = cls(**({of_attrs[name].parameter: item for name, item in fields.items()} if of_attrs else fields))
        except Exception as error:
            raise _Mismatch(f"{cls.__name__} rejects the value: {summary(error)}") from None
        for name, item in later:
            object.__setattr__(record, name, item)
        return record

    return decode


def _pydantic(annotation: Any) -> Decoder:
    from pydantic import TypeAdapter, ValidationError

    adapter = TypeAdapter(annotation)
    # A field whose aliases differ is written under its name. pydantic reads that from version 2.11 on.
    reads_names = "by_name" in inspect.signature(adapter.validate_python).parameters
    options: dict[str, Any] = {"by_name": True} if reads_names else {}
    validate: Decoder = partial(adapter.validate_python, strict=False, **options)
    if digits.has_decimal(adapter.core_schema):
        validate = partial(digits.validate, validate)
    dump = partial(adapter.dump_python, warnings=False)

    def decode(value: Any) -> Any:
        try:
            return zones.validate(validate, dump, value)
        except ValidationError as error:
            problems = (
                f"`{'.'.join(map(str, e['loc'])) or _name(annotation)}`: {e['msg']}" for e in error.errors()[:5]
            )
            raise _Mismatch("; ".join(problems)) from None

    return decode
