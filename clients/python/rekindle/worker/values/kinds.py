"""Defines how to read and write the contents of each type of object, to detect a step's changes to its arguments and to replay them."""

from __future__ import annotations

import contextlib
import dataclasses
import io
import sys
from collections import deque
from collections.abc import Callable, Iterable, Mapping
from enum import Enum
from functools import lru_cache, partial, reduce
from itertools import chain
from types import BuiltinMethodType, CellType, FunctionType, MethodType, SimpleNamespace
from typing import Any, NamedTuple
from zlib import crc32

from ... import codecs, masking
from ...codecs import custom, exact, state
from ...codecs.custom.codec import Snapshot
from ...codecs.plain import lineage
from ...codecs.state import SCALARS
from ...errors import PayloadError
from ...source_files import is_own, on_install
from ..released import attributes as released

_NEUTRAL_BASES = ("abc", "collections.abc", "contextlib", "pydantic.main", "types", "typing")
_MAX_SORTED_DEPTH = 4


class Unrepeatable(Exception):
    """A recorded change cannot be repeated."""


class Kind(NamedTuple):
    """The contents of an object are a flat list, in which a key precedes its value."""

    read: Callable[[Any], list[Any]]
    write: Callable[[Any, list[Any]], None] | None = None
    """None for an object that only leads to others."""
    is_object: bool = False


class Position:
    """Stands for a state that no replay can restore. Only its own process compares it."""

    __slots__ = ("is_start", "state")

    def __init__(self, state: object, is_start: bool = False) -> None:
        self.state = state
        self.is_start = is_start


def outline(items: list[Any]) -> int:
    """Covers only the types of nested objects, whose earlier contents are gone when a change is found."""
    return digest([item if type(item) in SCALARS else type(item).__name__ for item in items])


def digest(items: list[Any]) -> int:
    """Covers their values, if they can be encoded."""
    try:
        return crc32(codecs.join(exact.encode(items, notes=False, is_for_digest=True))[1])
    except PayloadError:
        return outline(items)


def encodes(value: Any) -> bool:
    """Whether it counts as data. Stored digests depend on the answer, so secrets and attrs classes do not."""
    return can_store(value, is_as_digested=True)


def can_store(value: Any, is_as_digested: bool = False) -> bool:
    """Whether a record could hold it."""
    try:
        exact.encode(value, tables=True, is_as_digested=is_as_digested)
    except PayloadError:
        return False
    return True


def can_restore(value: Any) -> bool:
    """Like `can_store`, but refuses a declared secret beside an attrs object. A replay would get a client with a masked token."""
    return can_store(value) and (not has_declared_secret(value) or encodes(value))


def has_declared_secret(value: Any) -> bool:
    """Whether the agent would mask a part of its encoding. False if it has none."""
    with contextlib.suppress(PayloadError):
        return masking.declares_secrets() and masking.has_declared_secret(codecs.join(exact.encode(value))[1])
    return False


def is_resource(value: object) -> bool:
    """Whether it is a connection, a lock or the like."""
    return type(value) not in SCALARS and of(value) is None and not encodes(value)


def holds_resource(items: Iterable[Any]) -> bool:
    """Whether the contents of an object include a connection, a lock or the like."""
    return any(map(is_resource, items))


def may_be_holder(cls: type) -> bool:
    """The bookkeeping of a library's client is not the role's state, even if the app derives from its class."""
    bases = (base for base in cls.__mro__[:-1] if base.__module__ not in _NEUTRAL_BASES)
    return all(is_own(sys.modules.get(base.__module__)) for base in bases)


def is_unchanged(old: object, new: object) -> bool:
    """Whether two items are one object, or equal scalars or positions."""
    if type(old) is Position and type(new) is Position:
        return old.state == new.state
    return old is new or (type(old) is type(new) and type(old) in SCALARS and old == new)


def mapping(items: list[Any]) -> dict[Any, Any]:
    """The keys and values in the contents of a dict or an object."""
    return dict(zip(items[::2], items[1::2]))


def flat(value: Mapping[Any, Any]) -> list[Any]:
    """The inverse of `mapping`."""
    return list(chain.from_iterable(value.items()))


def in_order(members: Iterable[Any], earlier: Mapping[int, list[Any]]) -> list[Any]:
    """Sorts a set alike in every process. `earlier` has, by id, the contents by which an object counts."""

    def key(value: Any, depth: int = _MAX_SORTED_DEPTH) -> tuple[str, Any]:
        if type(value) in SCALARS:
            return type(value).__name__, hex(value) if type(value) is int else ascii(value)
        if depth == 0 or (kind := of(value, is_whole=True)) is None:
            return "", digest([value])
        items = earlier[id(value)] if id(value) in earlier else kind.read(value)
        keys = [key(item, depth - 1) for item in items]
        return f"{type(value).__qualname__}()", sorted(keys) if kind is SET else keys

    members = list(members)
    return sorted(members) if set(map(type, members)) in ({str}, {int}) else sorted(members, key=key)


def _with_attributes(kind: Kind) -> Kind:
    """For the app's subclass of a container. Its first item leads to its attributes."""
    read, write = kind.read, kind.write

    def write_both(value: Any, items: list[Any]) -> None:
        if write is not None:
            write(value, items[1:])
        if items[0] is not vars(value):
            _write_mapping(vars(value), flat(items[0]))

    return Kind(lambda value: [vars(value), *read(value)], write and write_both)


def _write_sequence(value: Any, items: list[Any]) -> None:
    value.clear()
    value.extend(items)


def _write_set(value: set[Any], items: list[Any]) -> None:
    value.difference_update(value.difference(items))
    value.update(items)


def _write_mapping(value: dict[Any, Any], items: list[Any]) -> None:
    value.clear()
    for key, item in zip(items[::2], items[1::2]):
        value[key] = item


def _read_cell(cell: CellType) -> list[Any]:
    try:
        return [cell.cell_contents]
    except ValueError:
        return []


def _write_cell(cell: CellType, items: list[Any]) -> None:
    if items:
        cell.cell_contents = items[0]
    else:
        del cell.cell_contents


def _read_array(array: Any) -> list[Any]:
    if not array.flags.writeable or array.dtype.hasobject or not array.nbytes:
        return []
    return [crc32(array.reshape(-1).view("uint8") if array.flags.c_contiguous else array.tobytes())]


def _read_buffer(buffer: Any) -> list[Any]:
    return [] if buffer.closed else list(buffer.__getstate__()[:-1])


def _write_buffer(buffer: Any, items: list[Any]) -> None:
    if items:
        buffer.__setstate__((*items, None))
    else:
        buffer.close()


def can_assign(value: object) -> bool:
    """Whether its codec can repeat a change."""
    codec = custom.find(type(value))
    return codec is not None and codec.assign is not None


def _write_encoded(value: Any, items: list[Any]) -> None:
    codec = custom.find(type(value))
    if codec is None or codec.assign is None:
        raise Unrepeatable(f"a codec cannot change a `{type(value).__name__}` in place")
    codec.assign(value, *items[0])


def _read_encoded(value: Any) -> list[Any]:
    try:
        return [_checksum(value)]
    except PayloadError:
        return [outline([value])]


def _checksum(value: Any) -> int:
    return reduce(lambda crc, part: crc32(part, crc), exact.encode([value], notes=False, is_for_digest=True, tables=True)[1], 0)


def snapshots(values: list[Any]) -> list[Snapshot]:
    """Empty unless each of these values of one class has one. Another thread may be changing them, here and in `matches`."""
    with contextlib.suppress(Exception):
        if (codec := custom.find(type(values[0]))) and codec.snapshot and all(found := list(map(codec.snapshot, values))):
            return list(filter(None, found))
    return []


def matches(value: Any, snapshot: Snapshot) -> bool:
    """False if the value may have changed."""
    copy, outline_of = snapshot
    with contextlib.suppress(Exception):
        return _checksum(outline_of(value)) == _checksum(outline_of(copy))
    return False


ENCODED = Kind(_read_encoded, _write_encoded)
_RELEASED = Kind(lambda value: flat(state.recorded(value)), lambda value, items: released.assign(value, mapping(items)), True)
WHOLE = Kind(lambda value: flat(state.of(value)), lambda value, items: state.assign(value, mapping(items)), True)
CELL = Kind(_read_cell, _write_cell)
SET = Kind(lambda value: in_order(value, {}), _write_set)
"""That of a whole watch. The order of a set differs between processes."""
_ARRAY = Kind(_read_array, lambda array, items: array.__setitem__(..., items[0]))
_WHOLE_ARRAY = _ARRAY._replace(read=lambda array: list(array.flat) if array.dtype.kind == "O" else _read_array(array))
ARRAYS = _ARRAY, _WHOLE_ARRAY
_KINDS: list[tuple[tuple[type, ...], Kind]] = [
    ((list, deque), Kind(list, _write_sequence)),
    ((dict,), Kind(flat, _write_mapping)),
    ((set,), Kind(list, _write_set)),
    ((bytearray,), Kind(lambda value: [bytes(value)], lambda value, items: _write_sequence(value, items[0]))),
    ((tuple,), Kind(list)),
    ((CellType,), CELL),
    ((FunctionType,), Kind(lambda value: [*(value.__closure__ or ()), *(value.__defaults__ or ())])),
    ((MethodType, BuiltinMethodType), Kind(lambda value: [value.__self__])),
    ((partial,), Kind(lambda value: [value.func, *value.args, *value.keywords.values()])),
]


def of(value: object, is_whole: bool = False) -> Kind | None:
    """Ignores `__class__`, by which a mock or a proxy claims a type whose operations it may lack."""
    cls: type = type(value)
    return of_class(cls, is_whole)


@lru_cache(maxsize=1024)
def of_class(cls: type, is_whole: bool) -> Kind | None:
    """None if the watch does not look into its instances."""
    if issubclass(cls, type | Enum | BaseException):
        return None
    for bases, kind in _KINDS:
        if issubclass(cls, bases):
            kind = SET if is_whole and issubclass(cls, set) else kind
            return _with_attributes(kind) if is_whole and cls.__dictoffset__ and is_own(sys.modules.get(cls.__module__)) else kind
    if is_whole and cls in (io.BytesIO, io.StringIO):
        return Kind(_read_buffer, _write_buffer)
    names = lineage(cls)
    if "numpy.ndarray" in names:
        return None if "numpy.MaskedArray" in names else _WHOLE_ARRAY if is_whole else _ARRAY
    is_data = dataclasses.is_dataclass(cls) or "pydantic.BaseModel" in names or cls is SimpleNamespace
    is_followed = is_data or is_own(sys.modules.get(cls.__module__))
    if (codec := custom.find(cls)) and codec.plain and not (is_followed and cls.__dictoffset__):
        return ENCODED
    return (WHOLE if is_whole else _RELEASED) if is_followed else None


custom.on_register.append(of_class.cache_clear)
on_install.append(of_class.cache_clear)
