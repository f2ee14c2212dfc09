"""Reads and writes an object's stored attributes, for the code that compares or watches values. It never evaluates a property."""

from __future__ import annotations

import contextlib
import dataclasses
from collections import deque
from collections.abc import Callable, Mapping
from functools import lru_cache
from itertools import repeat
from operator import attrgetter, is_
from types import MemberDescriptorType
from typing import Any

from .plain import lineage

SCALARS = frozenset({type(None), bool, int, float, str, bytes})
COLLECTIONS = (list, tuple, set, frozenset, deque)
EXTRA = "__pydantic_extra__"
"""The attribute with the undeclared fields of a model that allows them."""
_PRIVATE = "__pydantic_private__"
_CACHED_HASH = "_attrs_cached_hash"
"""It differs between processes, and attrs computes it again."""
_BOOKKEEPING = ("__pydantic_fields_set__", "__fields_set__", "__orig_class__")

Reader = Callable[[Any], dict[str, Any]]

instance_dict: Reader = attrgetter("__dict__")


def of(value: object) -> dict[str, Any]:
    """Its attributes: those in its `__dict__`, in its slots, and the private ones of a model. Do not change the result."""
    cls: type = type(value)
    return reader(cls)(value)


@lru_cache(maxsize=1024)
def reader(cls: type) -> Reader:
    """Returns `of` for one class. For most classes that is `instance_dict`."""
    slots = _slots(cls)
    if cls.__dictoffset__ and not slots and not hasattr(cls, "__attrs_attrs__"):
        return instance_dict

    def read(value: Any) -> dict[str, Any]:
        attributes = dict(value.__dict__) if cls.__dictoffset__ else {}
        for name, slot in slots.items():
            with contextlib.suppress(AttributeError):
                attributes[name] = slot.__get__(value)
        if _CACHED_HASH in attributes:
            attributes[_CACHED_HASH] = None
        private = attributes.pop(_PRIVATE, None)
        return attributes | private if private else attributes

    return read


def recorded(value: Any) -> dict[str, Any]:
    """The attributes that the exact encoding has of a dataclass: its fields, and then the rest of its `__dict__`."""
    cls: type = type(value)
    names = declared(cls) or () if dataclasses.is_dataclass(cls) else ()
    return {name: getattr(value, name) for name in names if hasattr(value, name)} | dict(getattr(value, "__dict__", {}))


def assign(value: Any, attributes: Mapping[str, Any]) -> None:
    """The inverse of `of`."""
    cls: type = type(value)
    slots, own = _slots(cls), dict(attributes)
    if "pydantic.BaseModel" in lineage(cls):
        # `exclude_unset` would omit them otherwise.
        earlier, fields = of(value), declared(cls) or ()
        changed = (name for name in fields if name in own and not is_same(own[name], earlier.get(name)))
        (value.model_fields_set if hasattr(cls, "model_fields_set") else value.__fields_set__).update(changed)
    if _PRIVATE in slots:
        own[_PRIVATE] = {name: own.pop(name) for name in attributes if name in getattr(cls, "__private_attributes__", ())}
    for name, slot in slots.items():
        if name in own:
            slot.__set__(value, own.pop(name))
        elif name != EXTRA:
            with contextlib.suppress(AttributeError):
                slot.__delete__(value)
    if cls.__dictoffset__:
        value.__dict__.clear()
        value.__dict__.update(own)


@lru_cache(maxsize=1024)
def declared(cls: Any) -> dict[str, object] | None:
    """The fields of a dataclass, a model or a named tuple with their defaults. `...` stands for a factory."""
    missing = dataclasses.MISSING
    if dataclasses.is_dataclass(cls):
        return {it.name: it.default if it.default_factory is missing else ... for it in dataclasses.fields(cls)}
    if "pydantic.BaseModel" in lineage(cls):
        fields = cls.model_fields if hasattr(cls, "model_fields") else cls.__fields__
        return {name: ... if field.default_factory else field.default for name, field in fields.items()}
    if issubclass(cls, tuple) and hasattr(cls, "_fields"):
        return {name: getattr(cls, "_field_defaults", {}).get(name, missing) for name in cls._fields}
    return None


def is_same(value: object, other: object) -> bool:
    """Arrays and the like have no plain equality."""
    try:
        return value is other or (type(value) is type(other) and bool(value == other))
    except Exception:
        return False


def are_same(values: list[Any], other: object) -> bool:
    """Like `is_same`, for each of the values."""
    return all(map(is_, values, repeat(other))) or (type(values[0]) is type(other) and all(map(is_same, values, repeat(other))))


def is_unset(value: object) -> bool:
    """Whether an attribute looks as if it has yet to be filled in."""
    return value is None or value is False or (type(value) is str and not value)


@lru_cache(maxsize=1024)
def _slots(cls: type) -> dict[str, Any]:
    members = (item for base in reversed(cls.__mro__) if "__slots__" in vars(base) for item in vars(base).items())
    slots = {name: it for name, it in members if isinstance(it, MemberDescriptorType) and name not in _BOOKKEEPING}
    if not getattr(cls, "__private_attributes__", None):
        slots.pop(_PRIVATE, None)
    if EXTRA in slots and getattr(cls, "model_config", {}).get("extra") != "allow":
        del slots[EXTRA]
    return slots
