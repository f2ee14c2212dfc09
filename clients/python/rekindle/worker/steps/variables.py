"""The values that a compensation gets besides its step's result, by the names that they have in the app's code."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Collection, Mapping
from functools import partial
from hashlib import blake2b
from types import FunctionType, MethodType
from typing import Any

from ...codecs import exact
from ...codecs.state import recorded
from ...errors import PayloadError
from ..values import mutations
from . import snapshots
from .compensations import Compensation
from .packing import OMITTED, undecorated

Path = tuple[Any, ...]
"""The keys, indexes and attributes that lead to a part of a checkpoint's state."""


class _Walk:
    """Collects the values, and replaces some of them."""

    def __init__(self, replacements: Mapping[str, Any]) -> None:
        self.values: dict[str, Any] = {}
        self._replacements = replacements
        self._open: set[int] = set()

    def compensation(self, call: Compensation) -> Compensation:
        takes_result, takes_arguments = call.parameters()
        arguments = call.arguments
        if takes_arguments:
            names = _parameters(call.function, takes_result + len(arguments))[takes_result:]
            arguments = tuple(map(self.value, names, arguments))
        keywords = {name: self.value(name, value) for name, value in call.keywords.items()}
        return call._replace(function=self.value("self", call.function), arguments=arguments, keywords=keywords)

    def value(self, name: str, value: Any) -> Any:
        if isinstance(value, partial):
            arguments = tuple(map(self.value, _parameters(value.func, len(value.args)), value.args))
            keywords = {key: self.value(key, item) for key, item in value.keywords.items()}
            return partial(self.value(name, value.func), *arguments, **keywords)
        if isinstance(value, MethodType):
            return MethodType(value.__func__, self.value(name, value.__self__))
        if isinstance(value, FunctionType):
            return self._function(value)
        while name in self.values:
            name += "'"
        self.values[name] = value
        return self._replacements.get(name, value)

    def _function(self, outer: FunctionType) -> FunctionType:
        function = undecorated(outer)
        # What a top-level function carries belongs to the process.
        if id(function) in self._open or "<" not in function.__qualname__:
            return outer
        self._open.add(id(function))
        code = function.__code__
        defaults = code.co_varnames[code.co_argcount - len(function.__defaults__ or ()) : code.co_argcount]
        names = {f"={at}": name for at, name in enumerate(defaults)}
        values = {key: self.value(names.get(key, key), item) for key, item in snapshots.bindings(function).items()}
        self._open.remove(id(function))
        return snapshots.rebind(function, values) if self._replacements else outer


def of(compensation: Compensation) -> dict[str, Any]:
    """Its arguments, captured variables, bound values and receiver."""
    walk = _Walk({})
    walk.compensation(compensation)
    return walk.values


def replace(compensation: Compensation, values: Mapping[str, Any]) -> Compensation:
    """Returns it with other values for some of the names that `of` returns."""
    return _Walk(values).compensation(compensation) if values else compensation


def digest(value: object) -> str:
    """Covers what a record would store of the value."""
    seen: set[int] = set()

    def substitute(part: object) -> Callable[[], Any] | str:
        if not isinstance(part, FunctionType) or id(part) in seen:
            return OMITTED
        seen.add(id(part))
        return partial(dict, snapshots.bindings(part))

    try:
        parts = exact.encode([value], substitute=substitute, notes=False, is_for_digest=True)[1]
    except PayloadError:
        return ""
    return blake2b(b"".join(parts), digest_size=8).hexdigest()


def paths(state: object, ids: Collection[int]) -> dict[int, Path]:
    """Finds the objects with these ids in a state."""
    found: dict[int, Path] = {}
    seen: set[int] = set()
    pending: deque[tuple[object, Path]] = deque([(state, ())])
    while pending and len(found) < len(ids):
        value, path = pending.popleft()
        if id(value) not in seen:
            seen.add(id(value))
            if id(value) in ids:
                found[id(value)] = path
            pending += ((item, (*path, key)) for key, item in _members(value).items() if mutations.is_followed(item))
    return found


def follow(state: object, path: Path) -> object:
    """The inverse of `paths`. Returns None if an edit has removed a field on the way."""
    for key in path:
        state = _members(state).get(key)
    return state


def _members(value: object) -> dict[Any, Any]:
    if isinstance(value, dict):
        return value
    return dict(enumerate(value)) if isinstance(value, list | tuple | deque) else recorded(value)


def _parameters(function: object, count: int) -> list[str]:
    if isinstance(function, partial):
        return _parameters(function.func, len(function.args) + count)[len(function.args) :]
    if isinstance(function, MethodType):
        return _parameters(function.__func__, 1 + count)[1:]
    names = snapshots.parameters(function, count)
    return [*names, *(f"argument {at + 1}" for at in range(len(names), count))]
