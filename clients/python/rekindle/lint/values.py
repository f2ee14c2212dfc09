"""Defines the abstract values that stand for what the lint knows about a variable on one path. Each is immutable and hashable."""

from __future__ import annotations

from collections.abc import Hashable, Iterable
from dataclasses import dataclass
from enum import Enum
from functools import partial
from types import MethodType
from typing import Any, Literal, NamedTuple

_MAX_ITEMS = 64
_MAX_DEPTH = 3


class Value:
    """The base class, and the type of the values that have no parts."""

    def parts(self) -> Iterable[Value]:
        """The values that this one refers to."""
        return ()

    def can_talk(self) -> bool:
        """Whether code that has this value can send and receive."""
        return self is CONTEXT or any(part.can_talk() for part in self.parts())

    def has_message(self) -> bool:
        """Whether it contains the label or the sender of a received message."""
        return any(part.has_message() for part in self.parts())


UNKNOWN = Value()
CONTEXT = Value()
TASK_GROUP = Value()
SUPPRESSOR = Value()
ENDLESS = Value()
"""An iterator that never runs out."""


class Choices(NamedTuple):
    """All labels or senders that one receive could have returned."""

    kind: Literal["label", "sender"]
    names: frozenset[str]


@dataclass(frozen=True, eq=False)
class Known(Value):
    """A Python object. A loop can compute endlessly many values, so it forgets those that are `is_computed`."""

    value: Any
    is_computed: bool = False
    choices: Choices | None = None

    @property
    def is_plain(self) -> bool:
        """Whether the lint may apply operators to it."""
        return type(self.value) in (str, int, float, bool, type(None)) or isinstance(self.value, Enum)

    def has_message(self) -> bool:
        return self.choices is not None

    def _key(self) -> tuple[object, ...]:
        identity = self.value if type(self.value) in (str, int, float, range) else id(self.value)
        return type(self.value), identity, self.is_computed, self.choices

    def __eq__(self, other: object) -> bool:
        return isinstance(other, Known) and self._key() == other._key()

    def __hash__(self) -> int:
        return hash(self._key())


NONE = Known(None)


@dataclass(frozen=True)
class Prefixed(Value):
    """A string of which only the start is known, such as `f"worker[{index}]"`."""

    prefix: str


@dataclass(frozen=True)
class Received(Value):
    """A `Message`."""

    sender: Value
    label: Value

    def parts(self) -> Iterable[Value]:
        return self.sender, self.label


@dataclass(frozen=True)
class Items(Value):
    """A collection with exactly these members."""

    values: tuple[Value, ...]
    kind: type = tuple

    def parts(self) -> Iterable[Value]:
        return self.values


class Claim(NamedTuple):
    """Refers to a running task."""

    script: Hashable
    states: frozenset[int] | None = None
    """Those in which it returns the result that this path assumes. None stands for any result, and for all copies."""


@dataclass(frozen=True)
class Many(Value):
    """A collection of unknown length, in which each member is one of these."""

    values: tuple[Value, ...]
    claims: tuple[Claim, ...] = ()
    """The tasks that it is certain to contain."""

    def parts(self) -> Iterable[Value]:
        return self.values


@dataclass(frozen=True)
class Table(Value):
    """A dictionary."""

    keys: tuple[Value, ...]
    values: tuple[Value, ...]

    def parts(self) -> Iterable[Value]:
        return self.values


@dataclass(frozen=True)
class Method(Value):
    """A method that the lint models: one of the context, a string or a dictionary."""

    owner: Value
    name: str

    def can_talk(self) -> bool:
        return self.name in MESSAGE_CALLS if self.owner is CONTEXT else self.owner.can_talk()


STREAM_CALLS = frozenset({"collect", "messages"})
MESSAGE_CALLS = STREAM_CALLS | {"send", "receive", "ask", "link", "gather", "dispatch"}


@dataclass(frozen=True)
class Call(Value):
    """A function with arguments. As a value, it is a bound method or a `partial`."""

    function: Value
    arguments: tuple[Value, ...] = ()
    keywords: tuple[tuple[str, Value], ...] = ()
    spread: tuple[Value, ...] = ()
    """The possible values of further arguments, of which `*` or `**` adds an unknown number."""
    claims: tuple[Claim, ...] = ()
    """The tasks that are certain to be among those."""

    @property
    def is_complete(self) -> bool:
        """Whether all arguments are known by position or name."""
        return not self.spread

    def parts(self) -> Iterable[Value]:
        return self.function, *self.arguments, *(value for _, value in self.keywords)

    def argument(self, position: int | None, name: str, default: Value = NONE) -> Value:
        """The value of a parameter."""
        if position is not None and position < len(self.arguments):
            return self.arguments[position]
        return dict(self.keywords).get(name, default if self.is_complete else UNKNOWN)


@dataclass(frozen=True)
class Stream(Value):
    """The result of `ctx.collect`, `ctx.messages` or a generator function. It runs when a loop reads it."""

    call: Call

    def parts(self) -> Iterable[Value]:
        return (self.call,)


@dataclass(frozen=True)
class Pending(Value):
    """A coroutine or a task, with its result."""

    result: Value
    claims: tuple[Claim, ...] = ()

    def parts(self) -> Iterable[Value]:
        return (self.result,)


@dataclass(frozen=True)
class Instance(Value):
    """An object that was constructed with the context. The path stores its attributes like variables."""

    cls: type
    identity: Hashable

    def can_talk(self) -> bool:
        return True


@dataclass(frozen=True)
class Opaque(Value):
    """An object of which only the class is known, and so its methods."""

    cls: type


@dataclass(frozen=True)
class Super(Value):
    """The result of `super()` in a method of `cls`."""

    instance: Value
    cls: type

    def parts(self) -> Iterable[Value]:
        return (self.instance,)


def lift(value: Any, is_read_only: bool = False, depth: int = 0) -> Value:
    """Describes an object of the imported program. A mutable collection is known only if it `is_read_only`."""
    kind = type(value)
    if kind is MethodType:
        return Call(Known(value.__func__), (Known(value.__self__),))
    if kind is partial:
        keywords = tuple((name, lift(item)) for name, item in value.keywords.items())
        return Call(lift(value.func), tuple(map(lift, value.args)), keywords)
    if kind not in (tuple, frozenset, list, set, dict):
        return Known(value)
    is_stable = kind in (tuple, frozenset) or (is_read_only and value)
    if not is_stable or len(value) > _MAX_ITEMS or depth > _MAX_DEPTH:
        return UNKNOWN
    members = tuple(lift(item, depth=depth + 1) for item in value)
    if kind is dict:
        return Table(members, tuple(lift(item, depth=depth + 1) for item in value.values()))
    return Items(members, kind)


def text_of(value: Value) -> str | None:
    """The string, if the value is a known one. That includes the members of an enum of strings."""
    return str.__str__(value.value) if isinstance(value, Known) and issubclass(type(value.value), str) else None


def object_of(value: Value) -> Any:
    """The Python object, or `UNKNOWN`."""
    return value.value if isinstance(value, Known) else UNKNOWN


def awaited(value: Value) -> Value:
    """The result of `await`."""
    return value.result if isinstance(value, Pending) else UNKNOWN


def truth(value: Value) -> bool | None:
    """The result of `bool`, if it is known."""
    if isinstance(value, Known) and value.is_plain:
        return bool(value.value)
    if isinstance(value, Items | Table):
        return bool(value.values)
    return True if isinstance(value, Received) or value is CONTEXT else None


def sequence(value: Value, limit: int = _MAX_ITEMS) -> tuple[Value, ...] | None:
    """The members of an iterable, if their order is known and there are at most `limit`."""
    if isinstance(value, Known) and type(value.value) is range and not value.value[limit:]:
        return tuple(map(Known, value.value))
    if isinstance(value, Table) and len(value.keys) <= limit:
        return value.keys
    if isinstance(value, Items) and value.kind in (tuple, list) and len(value.values) <= limit:
        return value.values
    return None


def members(value: Value) -> tuple[Value, ...]:
    """The values that a member of an iterable may have."""
    found = value.keys if isinstance(value, Table) else value.values if isinstance(value, Items | Many) else ()
    return tuple(dict.fromkeys(found)) or (UNKNOWN,)


def shared(value: Value) -> Value:
    """What remains known of a value that other code may change."""
    if isinstance(value, Table):
        return Many((*value.values, UNKNOWN)) if value.can_talk() else UNKNOWN
    if isinstance(value, Many) or (isinstance(value, Items) and value.kind in (list, set)):
        if isinstance(value, Many) and all(isinstance(member, Received) for member in value.values):
            return value
        return Many(tuple(dict.fromkeys((*value.values, UNKNOWN)))) if value.can_talk() else UNKNOWN
    return value
