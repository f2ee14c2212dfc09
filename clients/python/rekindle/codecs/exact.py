"""Implements the exact encoding of step outcomes and checkpoints: a value comes back equal and of the same type, or is refused when it is
encoded.

Decoding imports the classes that a value names, so it is only used for values that the same role encoded.

A *table* stores a long list by columns, so that it names each class once and its loops run in C. It consists of calls such as
`list(map(_object, repeat(name), rows, ...))`, which earlier releases decode too, so `_object` and `_state` cannot move. Nor can `decode`, which a stored secret names.

A value with shared references is stored as `operator.getitem([value, plan], 0)`, of which earlier releases get the copies. See `sharing`.
"""

from __future__ import annotations

import collections
import contextlib
import dataclasses
import struct
import types
from collections.abc import Callable, Collection, Iterable, Iterator
from datetime import date, datetime, time, timedelta, timezone
from enum import Enum
from functools import lru_cache, partial, reduce
from itertools import repeat
from math import inf, isfinite
from operator import attrgetter, countOf, iadd, setitem
from typing import Any

from .. import masking
from ..errors import PayloadError, summary
from . import attrs_classes, custom, enums, envelope, exceptions, generics, paths, sets, sharing, state
from .custom.codec import Codec
from .envelope import JSON, TAG, Body, Encoded, Substitute, Writer
from .fields import absent, complete, complete_model, complete_tuple, undeclared
from .plain import TEXT_TYPES, is_secret, lineage, unsupported
from .references import Rebuilt, name_of, resolve, variable_of

EXACT = "application/vnd.rekindle.exact"

_IMMUTABLE_TYPE, _HEAP_TYPE = 1 << 8, 1 << 9
_TEXT = frozenset({str})
_WITH_PLAN = "operator:getitem"
_MIN_ROWS = 32
_MAX_TABLE_LEVELS = 12
"""Each nests the document about twelve times as deep as a dict does, and a replay must not run out of stack."""
_MIN_BUFFERED_TEXTS, _MIN_BUFFERED_CHARACTERS = 4096, 4 << 10
_MAX_FLATTENED_ITEMS = 1 << 16
"""Bounds the memory that a value which contains itself takes before it is refused."""
_MODEL_STATE = ["__dict__", "__pydantic_extra__", "__pydantic_fields_set__", "__pydantic_private__"]
"""The attributes of a model that pydantic 2 saves and restores."""

Encoder = Callable[[Any, Writer], Any]
Columns = dict[str, list[Any]]


class UnrepeatableEncoding(PayloadError):
    """No digest can stand for the value, because its codec adds something such as a random nonce."""


def encode(
    value: Any,
    set_order: bool = False,
    substitute: Substitute | None = None,
    notes: bool = True,
    member_names: bool = True,
    is_for_digest: bool = False,
    tables: bool = False,
    plan: bytes | None = None,
    is_as_digested: bool = False,
    stores_secrets: bool = True,
) -> Encoded:
    """Encodes a value with its types. With `set_order`, its sets also keep their order.

    A digest that is stored needs `notes=False`, to equal that of earlier releases. With `member_names=False`, the result
    is that of release 0.5, which had notes, but only the values of enums. With `is_for_digest`, a value is refused if its
    codec gives it another encoding each time. `tables` is faster, but excludes `set_order`. `plan` is from `sharing.plan`.

    Stored digests depend on attrs classes and secrets having no encoding. `is_as_digested` refuses them, as do
    `notes=False` and `member_names=False`. `stores_secrets=False` refuses only secrets.

    Raises:
        PayloadError: It would not come back equal and of the same type.
    """
    if value is None:
        return "", ()
    try:
        if plan is None and is_json((value,), _MIN_ROWS if tables else inf):
            return JSON, (envelope.dump(value),)
        writer = Writer(set_order, substitute, notes)
        writer.names_members &= member_names
        writer.is_for_digest = is_for_digest
        writer.is_as_digested = is_as_digested or not writer.names_members
        writer.stores_secrets = stores_secrets
        writer.table_levels = _MAX_TABLE_LEVELS if tables else 0
        writer.masked_digits = () if plan is None else masking.NUMERIC_SECRETS
        document = _walk(value, writer)
        if plan is not None:
            document = writer.call(_WITH_PLAN, [document, writer.buffer("bytes", plan)], 0)
        return writer.finish(EXACT, envelope.dump(document))
    except RecursionError:
        if tables:
            return encode(value, set_order, substitute, notes, member_names, is_for_digest, plan=plan, is_as_digested=is_as_digested, stores_secrets=stores_secrets)
        raise PayloadError("cannot encode a value that contains itself or is nested too deeply") from None
    except PayloadError:
        raise
    except Exception as error:
        raise PayloadError(f"cannot encode a value of type `{type(value).__qualname__}`: {summary(error)}") from None


def encode_shared(value: Any, set_order: bool = False, tables: bool = False, parts: Any = None) -> Encoded:
    """Like `encode`, but two references to one object are decoded as one object.

    `parts` is a dict with some entries of `value`, if only those can have such references.
    """
    try:
        plan = None if type(value) in state.SCALARS else sharing.plan(value if parts is None else parts)
    except RuntimeError as error:
        # It is nested too deeply, or another thread is changing it.
        encode(value)
        raise PayloadError(f"cannot encode a value of type `{type(value).__qualname__}`: {summary(error)}") from None
    return encode(value, set_order, tables=tables, plan=plan)


def decode(content_type: str, body: Body) -> Any:
    """The inverse of `encode`."""
    if not content_type:
        return None
    try:
        return envelope.parse(body.decode()) if content_type == JSON else envelope.read(body, _KINDS)
    except PayloadError:
        raise
    except Exception as error:
        raise PayloadError(f"a recorded value does not decode: {summary(error)}") from error


def is_json(items: Iterable[Any], rows: float = inf) -> bool:
    """Whether `_walk` would only copy these values, and each of their lists and dicts has fewer items than `rows`."""
    for item in items:
        cls = type(item)
        if cls is str or (cls is int and item.bit_length() <= 64) or cls is bool or item is None:
            continue
        if cls is dict:
            is_plain = len(item) < rows and TAG not in item and _TEXT.issuperset(map(type, item)) and is_json(item.values(), rows)
        else:
            is_plain = (not item or (len(item) < rows and is_json(item, rows))) if cls is list else cls is float and isfinite(item)
        if not is_plain:
            return False
    return True


def _walk(value: Any, writer: Writer) -> Any:
    cls: type = type(value)
    if cls is str or cls is bool or value is None:
        return value
    if cls is int or cls is float:
        return writer.number(value)
    if cls is list:
        if writer.table_levels and len(value) >= _MIN_ROWS:
            writer.table_levels -= 1
            try:
                if table := _table(value.copy(), writer):
                    return table
            finally:
                writer.table_levels += 1
        return [_walk(item, writer) for item in value]
    if cls is dict:
        if TAG not in value and _TEXT.issuperset(map(type, value)):
            # `snapshots` reads the keywords and the variables of a saved call from its document.
            if writer.table_levels and len(value) >= _MIN_ROWS and writer.substitute is None:
                keys, items = list(value), _walk(list(value.values()), writer)
                return dict(zip(keys, items)) if type(items) is list else writer.call("builtins:dict", writer.call("builtins:zip", keys, items))
            return {key: _walk(item, writer) for key, item in value.items()}
        return writer.tag("dict", [[_walk(key, writer), _walk(item, writer)] for key, item in value.items()])
    try:
        return _encoder(cls)(value, writer)
    except PayloadError:
        if writer.substitute is None or (call := writer.substitute(value)) is None:
            raise
    return call if isinstance(call, str) else _walk(Rebuilt(call), writer)


def _table(values: list[Any], writer: Writer) -> Any:
    """None if the values have to be encoded one by one. The result does not depend on which of them are the same object."""
    cls = type(values[0])
    if countOf(map(type, values), cls) < len(values):
        return values if is_json(values, _MIN_ROWS) else _grouped(values, *_distinct(list(map(type, values))), writer)
    is_long = len(values) >= _MIN_BUFFERED_TEXTS or (cls is str and not writer.is_for_digest and sum(map(len, values)) >= _MIN_BUFFERED_CHARACTERS)
    if cls is str and is_long and (text := "\0".join(values)).count("\0") < len(values):
        with contextlib.suppress(UnicodeEncodeError):
            return writer.call("builtins:str.split", writer.call("builtins:str", writer.buffer("bytes", text.encode()), "utf-8"), "\0")
    if cls in (str, bool, type(None)) or (cls is list and not any(values)) or (cls is int and max(map(int.bit_length, values)) <= 64):
        return values
    # Short numbers take less space as text.
    if cls is float and not writer.is_for_digest and len(repr(sample := values[:: len(values) // 16 or 1])) > 10 * len(sample):
        layout = f"<{len(values)}d"
        return writer.call("builtins:list", writer.call("struct:unpack", layout, writer.buffer("bytes", struct.pack(layout, *values))))
    if cls is dict:
        if columns := _columns(values):
            return writer.call("builtins:list", _rows(columns, writer))
        shapes, order = _distinct(list(map(tuple, values)))
        if 1 < len(shapes) <= min(_MIN_ROWS, len(values) // _MIN_ROWS):
            return _grouped(values, shapes, order, writer)
    if (cls is list or cls is tuple) and sum(lengths := list(map(len, values))) <= _MAX_FLATTENED_ITEMS:
        items = writer.call("builtins:iter", _walk(reduce(iadd, values, []), writer))
        return writer.each(name_of(cls), writer.each("itertools:islice", writer.repeat(items), lengths))
    if cls is set and _TEXT.issuperset(map(type, reduce(iadd, values, []))):
        members, order = ([values[0]], [0] * len(values)) if values.count(values[0]) == len(values) else _distinct(list(map(frozenset, values)))
        return writer.each("builtins:set", writer.each("operator:getitem", writer.repeat(list(map(sorted, members))), order))
    if cls in (int, float, list, dict):
        return values if is_json(values, _MIN_ROWS) else None
    try:
        return _table_of_objects(cls, values, writer)
    except PayloadError:
        if writer.substitute is None:
            raise
        return None


def _grouped(values: list[Any], groups: list[Any], order: list[int], writer: Writer) -> Any:
    """A table for each of the groups, to which `order` assigns the values."""
    members: list[list[Any]] = [[] for _ in groups]
    collections.deque(map(list.append, map(members.__getitem__, order), values), 0)
    tables = [_walk(it, writer) for it in members]
    return writer.each("builtins:next", writer.each("operator:getitem", writer.repeat(writer.each("builtins:iter", tables)), order))


def _table_of_objects(cls: Any, values: list[Any], writer: Writer) -> Any:
    encoder = _encoder(cls)
    if encoder is _member:
        members = [_member(it, writer) for it in dict(zip(map(id, values), values)).values()]
        return writer.each("operator:getitem", writer.repeat(members), _distinct(list(map(id, values)))[1])
    if encoder is _dataclass and (columns := _columns(list(map(vars if state.reader(cls) is state.instance_dict else state.recorded, values)))):
        if list(columns) == list(state.recorded(values[0])):
            unset = absent(cls, columns) + undeclared(cls, columns)
            return writer.each(name_of(_object), writer.repeat(name_of(cls)), _rows(columns, writer), writer.repeat(unset))
    if encoder is _model and cls.__getstate__.__module__ == "pydantic.main" and (fields := _columns(list(map(vars, values)))):
        is_direct = list(values[0].__getstate__()) == _MODEL_STATE and not cls.__private_attributes__
        states = {key: list(map(attrgetter(key), values)) for key in _MODEL_STATE} if is_direct else _columns(list(map(cls.__getstate__, values)))
        rows = _rows(states, writer, __dict__=writer.call("builtins:list", _rows(fields, writer)))
        return writer.each(name_of(_state), writer.repeat(_walk(generics.describe(cls), writer)), rows, writer.repeat(absent(cls, fields)))
    return None


def _columns(rows: list[dict[Any, Any]]) -> Columns:
    """Empty unless all of them have the same strings as their keys, in the same order."""
    keys = list(rows[0])
    found: list[Any] = reduce(iadd, rows, [])
    if len(found) != len(keys) * len(rows) or countOf(map(type, found), str) < len(found) or found != keys * len(rows):
        return {}
    items: list[Any] = reduce(iadd, map(dict.values, rows), [])
    return {key: items[at :: len(keys)] for at, key in enumerate(keys)}


def _rows(columns: Columns, writer: Writer, **encoded: Any) -> Any:
    """Stands for an iterator of dicts. `encoded` has the columns that are encoded already."""
    tuples = writer.call("builtins:zip", *[encoded.get(key) or _walk(column, writer) for key, column in columns.items()])
    pairs = writer.call("builtins:map", writer.tag("name", "builtins:zip"), writer.repeat(list(columns)), tuples)
    return writer.call("builtins:map", writer.tag("name", "builtins:dict"), pairs)


def _distinct(values: list[Any]) -> tuple[list[Any], list[int]]:
    """Also returns the position of each value among them."""
    positions = {value: at for at, value in enumerate(dict.fromkeys(values))}
    return list(positions), list(map(positions.__getitem__, values))


def _noted(tag: dict[str, Any], writer: Writer, **notes: Any) -> Any:
    for name, note in notes.items() if writer.has_notes else ():
        if note:
            tag[name] = _walk(note, writer)
    return tag


def _call(arguments: Callable[[Any], Iterable[Any]]) -> Encoder:
    """Encodes a value as a call of its class."""
    return lambda value, writer: writer.tag("call", name_of(type(value)), _walk(list(arguments(value)), writer))


def _tagged(kind: str, fields: Callable[[Any], Iterable[Any]]) -> Encoder:
    return lambda value, writer: writer.tag(kind, *[_walk(field, writer) for field in fields(value)])


def _partial(value: partial[Any], writer: Writer) -> Any:
    return writer.tag("partial", _walk(value.func, writer), [_walk(it, writer) for it in value.args], _walk(value.keywords, writer))


def _member(value: Enum, writer: Writer) -> Any:
    arguments = enums.arguments(value) if writer.names_members else [value.value]
    return writer.tag("call", name_of(type(value)), _walk(arguments, writer))


def _reference(value: Any, writer: Writer) -> Any:
    return writer.tag("name", name_of(value))


def _method(value: Any, writer: Writer) -> Any:
    variable = variable_of(value.__self__)
    owner = writer.tag("name", variable) if variable else _walk(value.__self__, writer)
    return writer.tag("attribute", owner, value.__name__)


def _moment(value: datetime | time) -> Iterable[Any]:
    return name_of(type(value)), value.replace(tzinfo=None).isoformat(), value.tzinfo, value.fold


def _members(value: Any) -> Iterable[Any]:
    """A set's order depends on its history, and copies of a replicated role compare their checkpoints."""
    try:
        return [sorted(value)]
    except (TypeError, ArithmeticError):
        return [list(value)]


def _set(value: Any, writer: Writer) -> Any:
    is_frozen = isinstance(value, frozenset)
    if writer.set_order and is_frozen and sets.have_portable_hashes(value):
        return writer.tag("frozenset", _walk(list(value), writer))
    if writer.set_order and not is_frozen and (layout := sets.layout(value)):
        return writer.tag("set", *_walk([list(value), *layout], writer))
    return writer.tag("call", name_of(frozenset if is_frozen else set), _walk(_members(value), writer))


def _subclass(base: type) -> Encoder:
    """Encodes an instance of a subclass of a built-in type, without calling the subclass's own methods."""

    def encode(value: Any, writer: Writer) -> Any:
        try:
            name = name_of(type(value))
        except PayloadError:
            # The step has run by now, and a string or number of a local class is still equal to the plain one.
            if base in (list, dict, set):
                raise
            return _walk(_PLAIN_COPIES[base](value), writer)
        attributes = exceptions.slots(value) | getattr(value, "__dict__", {})
        # An attribute dict, such as EasyDict, is its own `__dict__`.
        fields = [_PLAIN_COPIES[base](value), None if getattr(value, "__dict__", None) is value else attributes]
        tag = writer.tag("subclass", name, *_walk(fields, writer))
        return _noted(tag, writer, unset=absent(type(value), attributes))

    return encode


def _build_subclass(name: str, content: Any, attributes: dict[str, Any] | None, unset: Collection[str] = ()) -> Any:
    cls, base = resolve(name), type(content)
    if base in (list, dict, set):
        value = base.__new__(cls)
        base.__init__(value, content)
    else:
        value = base.__new__(cls, content)
    attributes = {"__dict__": value} if attributes is None else complete(cls, attributes, unset, [content])
    for attribute, item in attributes.items():
        object.__setattr__(value, attribute, item)
    return value


_PLAIN_COPIES: dict[type, Callable[[Any], Any]] = {
    str: str.__str__,
    int: int.__int__,
    float: float.__float__,
    bytes: lambda value: bytes(memoryview(value)),
    tuple: lambda value: tuple(tuple.__iter__(value)),
    list: list.copy,
    dict: lambda value: dict(dict.items(value)),
    set: lambda value: set(set.__iter__(value)),
}


def _builtin_base(cls: type) -> type | None:
    """The built-in type that holds all of an instance's state besides its attributes."""
    native = [base for base in cls.__mro__[:-1] if base.__flags__ & _IMMUTABLE_TYPE or not base.__flags__ & _HEAP_TYPE]
    native = [base for base in native if base.__module__ != "typing"]
    return native[0] if len(native) == 1 and native[0] in _PLAIN_COPIES and native[0] is not cls else None


def _dataclass(value: Any, writer: Writer) -> Any:
    return _record(value, state.recorded(value), writer)


def _record(value: Any, attributes: dict[str, Any], writer: Writer) -> Any:
    tag = writer.tag("object", name_of(type(value)), _walk(attributes, writer))
    return _noted(tag, writer, unset=absent(type(value), attributes) + undeclared(type(value), attributes))


def _attrs(value: Any, writer: Writer) -> Any:
    """It may be a client with a token, so a saved call leaves it to the `substitute`."""
    if writer.is_as_digested or writer.substitute is not None:
        raise unsupported(type(value))
    return _record(value, state.of(value), writer)


def _secret(value: Any, writer: Writer) -> Any:
    """Its content is in a buffer, because tools show the document. A saved call leaves it to the `substitute`."""
    if writer.is_as_digested or writer.substitute is not None or not writer.stores_secrets:
        raise unsupported(type(value))
    content_type, body = unmasked(value, encode(value.get_secret_value()))
    return writer.call(name_of(type(value)), writer.call(name_of(decode), content_type, writer.buffer("bytes", body)))


def unmasked(value: object, encoded: Encoded) -> tuple[str, bytes]:
    """Joins the encoding of a value.

    Raises:
        PayloadError: The agent would replace a part of it with asterisks.
    """
    content_type, body = envelope.join(encoded)
    if masking.has_declared_secret(body):
        raise PayloadError(f"a `{type(value).__name__}` has one of the app's declared secrets, which are never stored: read it in the step that needs it")
    return content_type, body


def _model(value: Any, writer: Writer) -> Any:
    saved = value.__getstate__()
    tag = writer.tag("state", *_walk([generics.describe(type(value)), saved], writer))
    if writer.has_notes:
        # Even an empty note tells this record from one of release 0.3.
        tag["unset"] = absent(type(value), saved.get("__dict__", ()) if isinstance(saved, dict) else ())
    return tag


def _named_tuple(value: Any, writer: Writer) -> Any:
    tag = writer.tag("namedtuple", name_of(type(value)), _walk(list(value), writer))
    return _noted(tag, writer, names=list(value._fields))


def _exception(error: BaseException, writer: Writer) -> Any:
    with exceptions.entered(error):
        fields, notes = exceptions.describe(error, lambda value: decode(*envelope.join(encode(value))))
        return _noted(writer.tag("exception", *_walk(fields, writer)), writer, **notes)


def _custom(codec: Codec, value: Any, writer: Writer) -> Any:
    # A saved call uses the process's own table or generator, and not a copy.
    if codec.assign is not None and writer.substitute is not None and callable(call := writer.substitute(value)):
        return _walk(Rebuilt(call), writer)
    encoded = repeatable_state(codec, value) if writer.is_for_digest else codec.encode(value)
    return writer.tag("codec", codec.name, _walk(encoded, writer))


def repeatable_state(codec: Codec, value: Any) -> Any:
    """What a codec makes of a value.

    Raises:
        UnrepeatableEncoding: It differs each time.
    """
    encoded = codec.encode(value)
    if codec.varies(value, encoded, encode):
        raise UnrepeatableEncoding(f"the codec of `{codec.name}` gives equal values different encodings")
    return encoded


def _validation_fields(error: Any) -> Iterable[Any]:
    """pydantic words some errors differently for JSON, and does not tell which kind of input it had."""
    fields = error.title, error.errors(include_url=False)
    return *fields, "python" if str(_validation_error(*fields, "python")) == str(error) else "json"


def _pydantic_value(value: Any, writer: Writer) -> Any:
    from pydantic_core import to_jsonable_python

    fields = name_of(type(value)), to_jsonable_python(value)
    if _validate(*fields) != value:
        raise unsupported(type(value))
    return writer.tag("validate", *fields)


_ENCODERS: dict[type, Encoder] = {
    bytes: lambda value, writer: writer.buffer("bytes", value),
    bytearray: lambda value, writer: writer.buffer("bytearray", bytes(value)),
    tuple: _tagged("tuple", iter),
    set: _set,
    frozenset: _set,
    sets.OrderedFrozenset: _set,
    range: _call(lambda value: (value.start, value.stop, value.step)),
    collections.deque: _call(lambda value: (list(value), value.maxlen)),
    collections.Counter: _call(lambda value: [dict(value)]),
    collections.OrderedDict: _call(lambda value: [dict(value.items())]),
    collections.defaultdict: _call(lambda value: (value.default_factory, dict(value))),
    date: _call(lambda value: (value.year, value.month, value.day)),
    timedelta: _call(lambda value: (value.days, value.seconds, value.microseconds)),
    timezone: _call(lambda value: value.__getinitargs__()),
    datetime: _tagged("moment", _moment),
    time: _tagged("moment", _moment),
    types.SimpleNamespace: _tagged("object", lambda value: (name_of(type(value)), vars(value))),
    types.FunctionType: _reference,
    types.MethodType: _method,
    partial: _partial,
    Rebuilt: _tagged("rebuilt", lambda value: [value.call]),
}


@lru_cache(maxsize=1024)
def _encoder(cls: type) -> Encoder:
    if codec := custom.find(cls):
        return partial(_custom, codec)
    if cls in _ENCODERS:
        return _ENCODERS[cls]
    names = lineage(cls)
    package = cls.__module__.partition(".")[0]
    if issubclass(cls, type | types.BuiltinFunctionType):
        return _reference
    if issubclass(cls, Enum):
        return _member
    if "pydantic_core.ValidationError" in names:
        return _tagged("invalid", _validation_fields)
    if issubclass(cls, BaseException):
        return _exception
    if "pydantic.BaseModel" in names:
        return _model
    if dataclasses.is_dataclass(cls) and not issubclass(cls, dict | list | set | tuple | str | int | float):
        return _dataclass
    if issubclass(cls, tuple) and hasattr(cls, "_fields"):
        return _named_tuple
    if package == "numpy" and cls.__name__ == "ndarray":
        return lambda value, writer: writer.array(value)
    if package == "numpy" and "numpy.generic" in names:
        return lambda value, writer: writer.array(value, "numpy-scalar")
    if names & TEXT_TYPES and any(name.startswith(f"{package}.") for name in TEXT_TYPES):
        return _call(lambda value: [str(value)])
    if package == "http" and cls.__name__ == "HTTPMessage":
        return _tagged("headers", lambda value: (name_of(cls), list(value.raw_items())))
    if "zoneinfo.ZoneInfo" in names:
        return _call(lambda value: [value.key])
    if "pydantic_core.TzInfo" in names:
        return lambda value, writer: _walk(timezone(value.utcoffset(None)), writer)
    if is_secret(cls):
        return _secret
    if package in ("pydantic", "pydantic_core"):
        return _pydantic_value
    if (base := _builtin_base(cls)) is not None:
        return _subclass(base)
    if attrs_classes.fields(cls) is not None:
        return _attrs
    raise unsupported(cls)


custom.on_register.append(_encoder.cache_clear)


class _Rows:
    """What `_rows` stands for. Filling dicts or objects by columns is faster than building each from its pairs."""

    def __init__(self, pairs: Any) -> None:
        _, keys, tuples = pairs.__reduce__()[1]
        self.columns: Columns = dict(zip(next(keys), map(list, tuples.__reduce__()[1])))

    def __iter__(self) -> Iterator[dict[str, Any]]:
        return iter(self._fill(dict.copy, dict.fromkeys(self.columns), setitem))

    def objects(self, cls: Any) -> list[Any]:
        return self._fill(cls.__new__, cls, setattr if cls.__setattr__ is object.__setattr__ else object.__setattr__)

    def _fill(self, make: Callable[[Any], Any], template: Any, assign: Callable[[Any, str, Any], None]) -> list[Any]:
        values = list(map(make, repeat(template, max(map(len, self.columns.values())))))
        for key, column in self.columns.items():
            collections.deque(map(assign, values, repeat(key), column), 0)
        return values


def _build_call(name: str, arguments: Any) -> Any:
    if name == "builtins:map" and arguments[0] is dict:
        return _Rows(arguments[1])
    if name == "builtins:map" and (build := {_object: _objects, _state: _states}.get(arguments[0])) and type(arguments[2]) is _Rows:
        return build(next(arguments[1]), arguments[2], next(arguments[3]))
    if name == _WITH_PLAN:
        return sharing.restore(*arguments[0])
    if name in paths.FOREIGN_NAMES:
        return paths.restore(*arguments)
    value = resolve(name)(*arguments)
    if isinstance(arguments, dict):
        enums.check(value, *arguments.values())
    return value


def _object(name: str, attributes: dict[str, Any], unset: Collection[str] = ()) -> Any:
    # `__init__` and `__post_init__` have already run for these attributes.
    cls = resolve(name)
    value = cls.__new__(cls)
    for attribute, item in complete(cls, attributes, unset).items():
        # A class with slots has no place for a field that has been removed.
        if hasattr(value, "__dict__") or hasattr(cls, attribute):
            object.__setattr__(value, attribute, item)
    return value


def _state(description: Any, state: Any, unset: Collection[str] | None = None) -> Any:
    cls = generics.build(description)
    value = cls.__new__(cls)
    value.__setstate__(complete_model(cls, state, unset))
    return value


def _objects(name: str, rows: _Rows, unset: Collection[str]) -> list[Any]:
    """Like `_object`, for rows with the same keys."""
    cls = resolve(name)
    is_unchanged = not absent(cls, rows.columns) and (cls.__dictoffset__ or all(hasattr(cls, key) for key in rows.columns))
    return rows.objects(cls) if is_unchanged else [_object(name, row, unset) for row in rows]


def _states(description: Any, states: _Rows, unset: Collection[str]) -> list[Any]:
    """Like `_state`, for models with the same attributes."""
    cls = generics.build(description)
    is_direct = list(states.columns) == _MODEL_STATE and cls.__setstate__.__module__ == "pydantic.main" and not cls.__private_attributes__
    return states.objects(cls) if is_direct and not absent(cls, states.columns["__dict__"][0]) else [_state(description, it, unset) for it in states]


def _validate(name: str, document: Any) -> Any:
    from pydantic import TypeAdapter

    return TypeAdapter(resolve(name)).validate_python(document)


def _validation_error(title: str, errors: list[Any], input_type: Any) -> Any:
    from pydantic_core import ValidationError

    return ValidationError.from_exception_data(title, errors, input_type)


def _build_named_tuple(name: str, items: list[Any], names: list[str] | None = None) -> Any:
    cls = resolve(name)
    return tuple.__new__(cls, complete_tuple(cls, items, names))


def _headers(name: str, items: list[tuple[str, str]]) -> Any:
    headers = resolve(name)()
    for item in items:
        headers.set_raw(*item)
    return headers


_KINDS: dict[str, Callable[..., Any]] = {
    "attribute": getattr,
    "call": _build_call,
    "codec": custom.decode,
    "dict": dict,
    "exception": exceptions.build,
    "frozenset": sets.build_frozen,
    "headers": _headers,
    "invalid": _validation_error,
    "moment": lambda name, text, zone, fold: resolve(name).fromisoformat(text).replace(tzinfo=zone, fold=fold),
    "name": resolve,
    "namedtuple": _build_named_tuple,
    "object": _object,
    "partial": lambda function, arguments, keywords: partial(function, *arguments, **keywords),
    "rebuilt": lambda call: call(),
    "set": sets.build,
    "state": _state,
    "subclass": _build_subclass,
    "tuple": lambda *items: items,
    "validate": _validate,
}
