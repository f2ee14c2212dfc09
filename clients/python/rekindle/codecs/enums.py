"""Notices that a recorded value stands for another member of its enum than it did, as after an edit of `auto()` members.

Composite flags and the records of releases up to 0.5.0 go by value alone. So does a payload until the role first
decodes it. A role therefore stops at its wait for a signal if an enum in that signal's type has been renumbered since
the role started: the signal may have been sent before. A trial finds that only if the role has already reached the
wait. Before the first wait, the check covers the types that the waiting function names, if the role's function reaches
it through global functions. Give the members explicit values if the wait is in a method, or gets its type from a
parameter.
"""

from __future__ import annotations

import contextlib
import inspect
import sys
from collections.abc import Callable, Iterator, Sequence
from enum import Enum, Flag
from functools import lru_cache
from types import FunctionType, ModuleType
from typing import Any, get_args, get_type_hints

from ..source_files import is_own
from . import shapes, state
from .fields import ClassChanged
from .references import names_in

_SUCCESSORS = 3


def names(member: Enum) -> list[str]:
    """Its name, and those of the members that would take its number if it were deleted.

    Empty for a composite flag, and for a value that `_missing_` has made.
    """
    cls = type(member)
    return _names(cls).get(member._name_, []) if cls.__members__.get(member._name_) is member else []


def arguments(member: Enum) -> list[Any] | dict[Any, list[str]]:
    """For the call of its class. Releases up to 0.5 unpack this dict as they do the list, and so ignore the names."""
    with contextlib.suppress(TypeError):
        if own := names(member):
            return {member.value: own}
    return [member.value]


def check(member: Enum, recorded: Sequence[str]) -> None:
    """`member` has the recorded value, and `recorded` is the result of `names` at that time.

    Raises:
        ClassChanged: It is another member, and not one that was renamed.
    """
    cls, name = type(member), recorded[0]
    is_moved = cls.__members__[name]._name_ != member._name_ if name in cls.__members__ else member._name_ in recorded
    if is_moved:
        raise ClassChanged(
            f"a recorded `{cls.__name__}.{name}` would become `{member._name_}`, which now has its value: give all "
            f"members their former values in place of `auto()`, such as `{name} = {member.value!r}`, and new members unused ones"
        )


def check_numbers(cls: type[Enum], earlier: Sequence[tuple[str, int]]) -> None:
    """Like `check`, for each member in an earlier result of `numbers`."""
    by_number = {member.value: member for member in cls if isinstance(member.value, int)}
    for at, (_, number) in enumerate(earlier):
        if number in by_number:
            check(by_number[number], [name for name, _ in earlier[at : at + 1 + _SUCCESSORS]])


def numbers(cls: type[Enum]) -> list[tuple[str, int]]:
    """The names and values of the members that `auto()` may have numbered."""
    return [(member.name, member.value) for member in cls if isinstance(member.value, int)]


def members(value: object, annotation: Any) -> Iterator[Enum]:
    """The named members in a value that was decoded by an annotation."""
    pending: list[Any] = [value] if classes(annotation) != () else []
    seen: set[int] = set()
    for item in pending:
        cls: type = type(item)
        if cls in state.SCALARS or id(item) in seen:
            continue
        seen.add(id(item))
        if isinstance(item, Enum):
            yield from [item] if names(item) else ()
        elif isinstance(item, dict):
            pending += (*item, *item.values())
        elif isinstance(item, state.COLLECTIONS):
            pending += item
        elif state.declared(cls) is not None:
            pending += state.of(item).values()


@lru_cache(maxsize=1024)
def named_beside(root: Callable[..., Any], calls: frozenset[str]) -> list[type]:
    """The app's classes in the types that a function with one of the calls names, if `root` leads to that function."""
    functions = [inspect.unwrap(root)]
    found: list[type] = []
    for function in (it for it in functions if type(it) is FunctionType):
        used = dict.fromkeys(names_in(function.__code__))
        values: list[Any] = list(map(function.__globals__.get, used))
        values += [vars(it).get(name) for it in values if type(it) is ModuleType and is_own(it) for name in used]
        functions += {inspect.unwrap(it) for it in values if type(it) is FunctionType and _is_own(it)}.difference(functions)
        if not calls.isdisjoint(used):
            types = (it for it in values if type(it).__module__ in ("types", "typing") or (issubclass(type(it), type) and _is_own(it)))
            found += (cls for it in types for cls in mentioned(it) or () if _is_own(cls))
    return list(dict.fromkeys(found))


def _is_own(definition: Any) -> bool:
    return is_own(sys.modules.get(definition.__module__))


@lru_cache(maxsize=1024)
def _names(cls: type[Enum]) -> dict[str | None, list[str]]:
    own = {name: member for name, member in cls.__members__.items() if member._name_ == name}
    if issubclass(cls, Flag):
        own = {name: member for name, member in own.items() if member.value.bit_count() == 1}
    order = list(own)
    return {name: order[at : at + 1 + _SUCCESSORS * isinstance(own[name].value, int)] for at, name in enumerate(order)}


def classes(annotation: Any) -> tuple[type[Enum], ...] | None:
    """The enums that an annotation mentions. None if it cannot be hashed or resolved."""
    found = mentioned(annotation)
    return None if found is None else tuple(cls for cls in found if issubclass(cls, Enum))


def mentioned(annotation: Any) -> tuple[type, ...] | None:
    """Like `classes`, with the classes that have fields."""
    try:
        return _classes(annotation)
    except Exception:
        return None


@lru_cache(maxsize=1024)
def _classes(annotation: Any) -> tuple[type, ...]:
    pending, found = [annotation], []
    for it in pending:
        if isinstance(it, Enum) or (isinstance(it, type) and not get_args(it) and issubclass(it, Enum)):
            found.append(type(it) if isinstance(it, Enum) else it)
            continue
        if isinstance(it, type) and not get_args(it) and shapes.keys(it):
            found.append(it)
        parts = [*get_args(it), *(getattr(it, name, None) for name in ("__origin__", "__value__", "__supertype__"))]
        if fields := getattr(it, "__pydantic_fields__", None):
            parts += (field.annotation for field in fields.values())
        elif isinstance(it, type) and not get_args(it):
            parts += get_type_hints(it).values()
        pending += [part for part in parts if not any(part is known for known in pending)]
    return tuple(dict.fromkeys(found))
