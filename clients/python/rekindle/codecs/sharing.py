"""Keeps the shared references of an exact value, so that two orders still have one customer after they are decoded.

The encoding writes an object once for each reference. A *plan* beside it leads to the copies of each shared object, and decoding
replaces them with the first. Stored plans have this format:

* The plan of a shared object without shared parts is its number.
* Any other is a list: the object's number or None, and then the place and the plan of each part that has a plan.
* A place is the name of an attribute, or a position among the items of a sequence or the values of a dict.

A plan does not lead to the members of a set, the keys of a dict, or the parts of an exception or of a value with a codec.
"""

from __future__ import annotations

import dataclasses
import json
import zlib
from collections import Counter, OrderedDict, deque
from collections.abc import Iterable
from functools import lru_cache, reduce
from itertools import compress, repeat
from operator import iadd, is_
from types import SimpleNamespace
from typing import Any, Literal

from . import attrs_classes, custom, envelope, state
from .plain import lineage
from .state import SCALARS

Plan = int | list[Any]
Layout = Literal["list", "tuple", "dict", "record", "leaf"]
"""A leaf can change, but a plan does not lead into it."""


@lru_cache(maxsize=1024)
def _layout(cls: type) -> Layout | None:
    """None if nothing that has only a copy of such a value could tell."""
    if custom.find(cls):
        return "leaf"
    if issubclass(cls, list | deque):
        return "list"
    if issubclass(cls, tuple):
        return "tuple"
    if issubclass(cls, dict):
        return "dict"
    if issubclass(cls, BaseException):
        return "leaf"
    if cls is SimpleNamespace or dataclasses.is_dataclass(cls) or attrs_classes.fields(cls) is not None or "pydantic.BaseModel" in lineage(cls):
        return "record"
    hashing: object = cls.__hash__
    return "leaf" if hashing is None else None


custom.on_register.append(_layout.cache_clear)


def plan(value: Any) -> bytes | None:
    """None if the value refers to each of its objects once."""
    if not (shared := _shared(value)):
        return None
    found = _plan(value, shared, {})
    return None if found is None else zlib.compress(envelope.dump(found), 1)


def _shared(value: Any) -> set[int]:
    """The ids of the objects with several references. It reads one level at a time, so that its loops run in C."""
    seen: set[int] = set()
    shared: set[int] = set()
    levels = [[value]]
    while levels:
        level = levels.pop()
        classes = set(map(type, level))
        for cls in classes - SCALARS:
            if (layout := _layout(cls)) is None:
                continue
            objects = level if len(classes) == 1 else list(compress(level, map(is_, map(type, level), repeat(cls))))
            if layout != "tuple":
                ids = set(map(id, objects))
                if len(ids) < len(objects) or not seen.isdisjoint(ids):
                    shared.update(ids & seen, (it for it, count in Counter(map(id, objects)).items() if count > 1))
                    objects = list({id(it): it for it in objects if id(it) not in seen}.values())
                seen |= ids
            if layout == "record":
                levels.append(reduce(iadd, map(dict.values, map(state.reader(cls), objects)), []))
            elif cls is dict:
                levels.append(reduce(iadd, map(dict.values, objects), []))
            elif cls is list or cls is tuple:
                levels.append(objects[0] if len(objects) == 1 else reduce(iadd, objects, []))
            elif layout != "leaf":
                levels.append(reduce(iadd, map(_base(cls).values if layout == "dict" else _base(cls).__iter__, objects), []))
    return shared


def _base(cls: type) -> Any:
    """The type whose methods read and write the contents, since a subclass may override them."""
    return cls if cls is dict or cls is list else next(it for it in (OrderedDict, dict, list, tuple, deque) if issubclass(cls, it))


def _parts(value: Any, layout: Layout) -> Iterable[tuple[int | str, Any]]:
    if layout == "record":
        return state.of(value).items()
    if layout == "leaf":
        return ()
    return enumerate(_base(type(value)).values(value) if layout == "dict" else _base(type(value)).__iter__(value))


def _plan(value: Any, shared: set[int], numbers: dict[int, int]) -> Plan | None:
    cls: type = type(value)
    if id(value) in numbers or (layout := _layout(cls)) is None:
        return numbers.get(id(value))
    number = numbers.setdefault(id(value), len(numbers)) if id(value) in shared else None
    found: list[Any] = [number]
    for place, part in _parts(value, layout):
        if type(part) not in SCALARS and (inner := _plan(part, shared, numbers)) is not None:
            found += place, inner
    return found if len(found) > 1 else number


def restore(value: Any, stored: bytes) -> Any:
    """Follows the result of `plan` through the decoded value."""
    return _restore(value, json.loads(zlib.decompress(stored)), {})


def _restore(value: Any, plan: Plan, objects: dict[int, Any]) -> Any:
    number, *steps = [plan] if isinstance(plan, int) else plan
    if number is not None and (first := objects.setdefault(number, value)) is not value:
        return first
    cls: type = type(value)
    if not steps or (layout := _layout(cls)) is None:
        return value
    # An edit of a class may have removed an attribute.
    parts = dict(_parts(value, layout))
    restored = {place: _restore(parts[place], inner, objects) for place, inner in zip(steps[::2], steps[1::2]) if place in parts}
    changed = {place: part for place, part in restored.items() if part is not parts[place]}
    return _replace(value, layout, parts, changed) if changed else value


def _replace(value: Any, layout: Layout, parts: dict[Any, Any], changed: dict[Any, Any]) -> Any:
    """Returns a new object only for a tuple."""
    cls: type = type(value)
    if layout == "tuple":
        rebuilt: Any = tuple.__new__(cls, (parts | changed).values())
        getattr(rebuilt, "__dict__", {}).update(getattr(value, "__dict__", ()))
        return rebuilt
    if layout != "record":
        places = list(_base(cls).keys(value)) if layout == "dict" else range(len(parts))
        for at, part in changed.items():
            _base(cls).__setitem__(value, places[at], part)
    elif state.reader(cls) is state.instance_dict:
        vars(value).update(changed)
    else:
        state.assign(value, parts | changed)
    return value
