"""Restores a set so that it iterates and pops as the original would have, also after further changes.

That order depends on the set's history: on the size of its hash table, on which slots are taken or were once taken, and
on where `pop` continues. CPython has no API for them, so they are read from the object's memory. They are restored with
ordinary operations only.
"""

from __future__ import annotations

import contextlib
import dataclasses
import inspect
import struct
import sys
from collections.abc import Iterator
from enum import Enum
from functools import lru_cache
from typing import Any

from . import attrs_classes

_EMPTY, _TAKEN, _DELETED = range(3)
_HEADER = struct.Struct("nnnPnn")
_ENTRY = struct.Struct("Pn")
_SMALL_TABLE = 8
_PORTABLE = frozenset({str, bytes, int, bool, float})


def layout(value: set[Any]) -> tuple[bytes, int] | None:
    """Returns the state of each slot and the position of `pop`, or None if another process could not restore them."""
    if sys.implementation.name != "cpython" or not have_portable_hashes(value):
        return None
    try:
        from ctypes import string_at
    except ImportError:
        return None
    _, used, mask, table, _, finger = _HEADER.unpack(string_at(id(value) + object.__basicsize__, _HEADER.size))
    table_bytes = (mask + 1) * _ENTRY.size
    if used != len(value) or value.__sizeof__() != type(value).__basicsize__ + table_bytes * (mask >= _SMALL_TABLE):
        return None
    entries = _ENTRY.iter_unpack(string_at(table, table_bytes))
    return bytes(_EMPTY if not key else _DELETED if hash == -1 else _TAKEN for key, hash in entries), finger


def build(members: list[Any], slots: bytes, finger: int) -> set[Any]:
    """Returns the set that had this layout and iterated over `members` in this order."""
    value: set[Any] = set(range(finger))
    if finger:
        for number in range(finger - 1):
            value.remove(number)
        value.pop()
        value.clear()
    # With every slot that was ever taken filled, a member can only land in the one that is vacated for it.
    fillers = {slot: _Filler(slot) for slot, state in enumerate(slots) if state != _EMPTY}
    if len(slots) > _SMALL_TABLE and fillers:
        _reserve(value, len(slots), next(iter(fillers.values())))
    for filler in fillers.values():
        value.add(filler)
    for slot, member in zip((slot for slot, state in enumerate(slots) if state == _TAKEN), members):
        value.remove(fillers.pop(slot))
        value.add(member)
    for filler in fillers.values():
        value.remove(filler)
    return value


class OrderedFrozenset(frozenset[Any]):
    """Stands in where `frozenset` would choose another order. It has no operation that could change its layout."""

    _order: list[Any]

    def __iter__(self) -> Iterator[Any]:
        return iter(self._order)

    def __repr__(self) -> str:
        return f"frozenset({{{', '.join(map(repr, self))}}})"


def build_frozen(members: list[Any]) -> frozenset[Any]:
    """Returns a frozenset that iterates over `members` in this order."""
    if list(value := frozenset(members)) == members:
        return value
    ordered = OrderedFrozenset(members)
    ordered._order = members
    return ordered


class _Filler:
    __slots__ = ("slot",)

    def __init__(self, slot: int) -> None:
        self.slot = slot

    def __hash__(self) -> int:
        return self.slot


class _Refusal(_Filler):
    __hash__ = _Filler.__hash__

    def __eq__(self, other: object) -> bool:
        if isinstance(other, _Filler):
            raise StopIteration
        return False


def _reserve(value: set[Any], size: int, filler: _Filler) -> None:
    """`update` sizes the table for a whole dict before it adds the first key, and that key makes it fail."""
    value.add(filler)
    with contextlib.suppress(StopIteration):
        value.update({_Refusal(filler.slot): None, **dict.fromkeys(range(size // 2 - 3))})


def have_portable_hashes(members: Any) -> bool:
    """Before Python 3.12, the hash of None is an address, like that of a class or a function."""
    return _PORTABLE.issuperset(map(type, members)) or all(map(_has_portable_hash, members))


@lru_cache(maxsize=1024)
def _hashes_by_address(cls: type) -> bool:
    return inspect.getattr_static(cls, "__hash__") is object.__hash__


def _has_portable_hash(value: Any) -> bool:
    if isinstance(value, tuple | frozenset):
        return have_portable_hashes(value)
    if value is None:
        return sys.version_info >= (3, 12)
    if isinstance(value, type) or _hashes_by_address(value.__class__):
        return False
    if dataclasses.is_dataclass(value) and not isinstance(value, Enum):
        return have_portable_hashes([getattr(value, it.name) for it in dataclasses.fields(value) if it.compare])
    if (declared := attrs_classes.fields(value.__class__)) is not None:
        return have_portable_hashes([getattr(value, name) for name, it in declared.items() if it.compare])
    return True
