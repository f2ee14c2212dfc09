"""Finds, compares and replaces the arguments and captured variables that a compensation gets besides its step's result, by their names."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Collection, Mapping
from functools import partial
from hashlib import blake2b
from types import FunctionType, MethodType
from typing import Any, cast

from ...codecs import attrs_classes, exact
from ...codecs import state as states
from ...codecs.plain import is_secret
from ...codecs.state import recorded
from ...errors import PayloadError
from ..values import clients, kinds, libraries, mutations, usage
from ..values.residents import closure
from . import snapshots
from .compensations import Compensation
from .packing import OMITTED, undecorated

Path = tuple[Any, ...]
"""The keys, indexes and attributes that lead to a part of a checkpoint's state."""
_MAX_METHOD_DEPTH = 4


class _Walk:
    """Collects the values, and replaces some of them."""

    def __init__(self, replacements: Mapping[str, Any]) -> None:
        self.values: dict[str, Any] = {}
        self.arguments: list[str] = []
        """The names of those that are the step's arguments."""
        self._replacements = replacements
        self._open: set[int] = set()

    def compensation(self, call: Compensation) -> Compensation:
        takes_result, takes_arguments = call.parameters()
        arguments = call.arguments
        if takes_arguments:
            names = _parameters(call.function, takes_result + len(arguments))[takes_result:]
            arguments = tuple(map(self.value, names, arguments))
        keywords = {name: self.value(name, value) for name, value in call.keywords.items()}
        self.arguments = list(self.values)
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


def arguments(compensation: Compensation) -> list[str]:
    """The names in `of` that stand for the arguments of its step."""
    walk = _Walk({})
    walk.compensation(compensation)
    return walk.arguments


def may_capture(compensation: Compensation) -> bool:
    """Whether it may have other values than the result and the arguments of its step."""
    return type(compensation.function) is not FunctionType or "<" in compensation.function.__qualname__


def captures(compensation: Compensation) -> usage.Captures:
    """See `usage.captures`."""
    function = compensation.function
    return usage.captures(undecorated(function) if isinstance(function, FunctionType) else None)


def bind(compensation: Compensation, values: dict[str, Any]) -> Compensation:
    """Gives some of its captured variables values that the role's later assignments leave alone."""
    return compensation._replace(function=snapshots.rebind(undecorated(compensation.function), values)) if values else compensation


def with_passed(compensation: Compensation, keywords: Mapping[str, Any]) -> Compensation:
    """A call in `gather` begins after the loop that has made it, when the loop's variable already has its last value."""
    if not (passed := captures(compensation).passed):
        return compensation
    given = dict[Any, Any](enumerate(compensation.arguments)) | dict(keywords)
    present = dict(closure(undecorated(compensation.function)))
    alike = {name: given[at] for name, at in passed if at in given and type(given[at]) is type(present.get(name))}
    return bind(compensation, {name: value for name, value in alike.items() if value is not present.get(name)})


def with_used(compensation: Compensation) -> Compensation:
    """Keeps the objects that the variables of its loop's pass, and those that its step has used, have now."""
    found = captures(compensation)
    return bind(compensation, captured(compensation, (found.used | found.of_pass) - {found.result}))


def captured(compensation: Compensation, names: Collection[str | None]) -> dict[str, Any]:
    """Those of these captured variables that have a value other than None."""
    return {name: it for name, it in closure(undecorated(compensation.function)) if name in names and it is not None} if names else {}


def is_replaced(compensation: Compensation, name: str, earlier: object) -> bool:
    """Whether a captured variable has since got another object, and the compensation can tell the two apart."""
    present = captured(compensation, (name,)).get(name)
    if states.is_same(present, earlier):
        return False
    # All connections have the same digest.
    is_connection = kinds.is_resource(present) and not kinds.can_store(present)
    return type(present) is not type(earlier) or is_connection or not reads_alike(compensation, name, present, earlier)


def with_result(compensation: Compensation) -> Compensation:
    """As in `booking = await ctx.step(..., compensate=lambda: cancel(booking))`."""
    if (name := captures(compensation).result) is None:
        return compensation
    result, present = exact.decode(compensation.content_type, compensation.body), dict(closure(undecorated(compensation.function))).get(name)
    # The app's own `step` method may return something else than the step does.
    return bind(compensation, {name: result}) if present is None or type(present) is type(result) else compensation


def reads_alike(compensation: Compensation, name: str, value: object, other: object) -> bool:
    """Whether two values of a variable differ only in fields that the compensation does not read."""
    function = compensation.function
    while isinstance(function, partial):
        function = function.func
    name = name.rstrip("'")
    if isinstance(function, MethodType):
        return name == "self" and _method_reads_alike(function.__func__, value, other, 0)
    # Another function may capture the same variable.
    if any(isinstance(it, FunctionType | MethodType | partial) and name in of(Compensation("", "", it, (), 0, "", b"")) for _, it in closure(function)):
        return False
    return all(_is_alike(value, other, path, 0) for path in usage.fields_read(function, name))


def _is_alike(value: object, other: object, path: Path, depth: int) -> bool:
    if path and type(value) is type(other):
        members, others = map(_members if attrs_classes.fields(type(value)) is None else states.of, (value, other))
        if path[0] in members and path[0] in others:
            return _is_alike(members[path[0]], others[path[0]], path[1:], depth)
        method = getattr(type(value), str(path[0]), None)
        if _method_reads_alike(getattr(method, "fget", method), value, other, depth):
            return True
    return digest(value, has_records=True) == digest(other, has_records=True)


def _method_reads_alike(method: object, value: object, other: object, depth: int) -> bool:
    if not isinstance(method, FunctionType) or depth == _MAX_METHOD_DEPTH or not method.__code__.co_argcount:
        return False
    return all(_is_alike(value, other, path, depth + 1) for path in usage.fields_read(method, method.__code__.co_varnames[0]))


def replace(compensation: Compensation, values: Mapping[str, Any]) -> Compensation:
    """Returns it with other values for some of the names that `of` returns."""
    return _Walk(values).compensation(compensation) if values else compensation


def digest(value: object, has_records: bool = False) -> str:
    """Covers what a record would store of the value, and the data in the objects of plain classes.

    `has_records` adds the attrs objects of libraries, which a stored digest omits.
    """
    seen: set[int] = set()

    def substitute(part: object) -> Callable[[], Any] | str:
        if is_secret(type(part)):
            return partial(tuple, [cast(Any, part).get_secret_value()])
        kind = kinds.WHOLE if has_records and libraries.is_record(part) else kinds.of(part, is_whole=True)
        if id(part) in seen or kind is None:
            return OMITTED
        seen.add(id(part))
        if kind.is_object:
            return partial(dict, {name: it for name, it in states.of(part).items() if name not in clients.filled(part)})
        return partial(dict, snapshots.bindings(part)) if isinstance(part, FunctionType) else OMITTED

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
