"""Tracks the attributes that a client object, such as an API client, fills in as it is used: a token or a connection.

Each process has its own values for them. A signature omits them, and a replay does not restore them.
"""

from __future__ import annotations

import contextlib
import inspect
import weakref
from collections.abc import Callable, Collection, Iterable, Mapping
from functools import lru_cache
from types import FunctionType
from typing import Any, TypeVar

from ... import connections
from ...codecs import state
from . import kinds

Entry = TypeVar("Entry")

_filled: dict[int, set[str]] = {}
_unset: dict[int, set[str]] = {}


def filled(client: object) -> Collection[str]:
    """Those that its class declares, or that this process has seen it fill in.

    An object without weak references has no entry, so all its connections count.
    """
    cls: type = type(client)
    seen = _filled.get(id(client), ()) if cls.__weakrefoffset__ else [name for name, it in state.of(client).items() if _is_connection(it)]
    return declared.union(seen) if (declared := connections.declared(cls)) else seen


def filled_in_any(values: list[Any], max_examined: int) -> set[str]:
    """Like `filled`, for objects of one class. Which of them have been used differs between processes."""
    if len(values) <= max_examined:
        return set().union(*map(filled, values))
    cls: type = type(values[0])
    return set(connections.declared(cls) or ()).union(*filter(None, map(_filled.get, map(id, values))) if _filled else ())


def is_known(client: object) -> bool:
    """Whether `note_filled` or `observe` has seen the object, or its class has a declaration."""
    cls: type = type(client)
    return id(client) in _filled or id(client) in _unset or connections.declared(cls) is not None


def note_filled(client: object, names: Iterable[str]) -> None:
    """Adds to `filled`."""
    entry(_filled, client, set).update(names)


def observe(resident: object, attributes: Mapping[str, Any]) -> None:
    """Compares an object of the process with its earlier states, since no step is watched for changes to it."""
    unset = entry(_unset, resident, set)
    if names := [name for name in unset if not state.is_unset(attributes.get(name))]:
        note_filled(resident, names)
    unset.update(name for name, value in attributes.items() if state.is_unset(value))


@lru_cache(maxsize=1024)
def parameters(cls: type) -> dict[str, bool]:
    """Those of its constructors, each with whether its default is unset."""
    constructors = (vars(base).get("__init__") for base in reversed(cls.__mro__))
    signatures = (inspect.signature(it) for it in constructors if isinstance(it, FunctionType))
    return {name: state.is_unset(it.default) for signature in signatures for name, it in signature.parameters.items()}


def _is_connection(value: object) -> bool:
    hashing: object = type(value).__hash__
    return hashing is object.__hash__ and kinds.is_resource(value)


def entry(table: dict[int, Entry], owner: object, create: Callable[[], Entry]) -> Entry:
    """The value that a table has for an object as long as that lives."""
    if id(owner) not in table:
        # Without a weak reference, another object could inherit the entry with the id.
        with contextlib.suppress(TypeError):
            weakref.finalize(owner, table.pop, id(owner), None)
            table[id(owner)] = create()
    return table[id(owner)] if id(owner) in table else create()
