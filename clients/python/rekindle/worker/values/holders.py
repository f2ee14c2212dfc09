"""Decides which attributes of a *holder*, an object that holds a connection, a replay restores when it repeats a step's changes."""

from __future__ import annotations

import asyncio
import logging
import threading
from collections.abc import Iterable, Iterator
from itertools import islice
from typing import Any

from ... import connections
from ...codecs.plain import is_secret
from ...codecs.state import SCALARS
from ..released import attributes as released
from . import cursors, kinds, libraries
from .clients import entry

_withheld: dict[int, dict[str, tuple[Any, Any]]] = {}
"""By holder and attribute: the value that a replay has left, and the recorded one."""
_skipped: dict[int, list[None]] = {}
"""The holders of which a replay has skipped a change, which may have stored a connection."""
_ABSENT = object()
_STATELESS = (
    type(threading.Lock()), type(threading.RLock()), threading.Condition, threading.Event, threading.Semaphore,
    asyncio.Lock, asyncio.Condition, asyncio.Event, asyncio.Semaphore, logging.Logger,
)
"""They cannot be recorded, but no other attribute describes them."""
_MAX_EXAMINED = 1000


def has_connection(value: object, items: Iterable[Any]) -> bool:
    """Whether an object with these contents holds a connection, or declares that it stands for one."""
    return is_declared(value) or kinds.holds_resource(items)


def is_declared(value: object) -> bool:
    """Whether its class has `connection_state`."""
    cls: type = type(value)
    return connections.declared(cls) is not None


def leaves_alone(holder: object, name: str, is_whole: bool) -> bool:
    """Whether a replay keeps this process's value of the attribute, whatever the record has."""
    cls: type = type(holder)
    declared = connections.declared(cls)
    if declared is not None:
        return name in declared
    return not is_whole and released.is_private(name) and not has_only_locks(holder)


def has_only_locks(holder: object) -> bool:
    """Whether it is no client: neither it nor its nearest members hold a connection, and its class declares none."""
    return not (is_declared(holder) or id(holder) in _skipped) and all(isinstance(it, _STATELESS) for it in _resources(holder))


def reaches_connection(holder: object) -> bool:
    """Whether it or its nearest members hold a resource that is no lock, no secret and not the role's `ctx`."""
    return any(map(_is_connection, _resources(holder)))


def is_client(holder: object) -> bool:
    """Whether it declares a connection, or reaches one that is no iterator, hash or queue."""
    return is_declared(holder) or any(_is_connection(it) and not cursors.is_cursor(it) for it in _resources(holder))


def reaches_outside(holder: object) -> bool:
    """Like `is_client`, but what a library keeps in memory is no connection."""
    connections = (it for it in _resources(holder) if _is_connection(it) and not cursors.is_cursor(it))
    return not all(map(libraries.is_in_memory, connections))


def _is_connection(resource: object) -> bool:
    cls: type = type(resource)
    return not (isinstance(resource, _STATELESS) or cls.__module__.startswith("rekindle.") or is_secret(cls))


def reaches_resource(values: list[Any]) -> bool:
    """Whether they cannot be encoded because of a connection or a lock, of which each process has its own."""
    return any(True for _ in _resources(values))


def _resources(owner: object) -> Iterator[object]:
    found, seen = [owner], {id(owner)}
    for value in islice(found, _MAX_EXAMINED):
        if (kind := kinds.of(value)) is not None:
            members = {id(it): it for it in kind.read(value)[:_MAX_EXAMINED] if type(it) not in SCALARS and id(it) not in seen}
            seen.update(members)
            found += members.values()
        elif kinds.is_resource(value):
            yield value


def note_skipped(holder: object) -> None:
    """See `_skipped`."""
    entry(_skipped, holder, list)


def as_recorded(holder: object, items: list[Any]) -> list[Any]:
    """Its contents as if nothing had been left alone. The records of later steps describe those."""
    if not (withheld := _withheld.get(id(holder))):
        return items
    live = kinds.mapping(items)
    recorded = live | {name: value for name, (left, value) in withheld.items() if live.get(name, _ABSENT) is left}
    return kinds.flat({name: value for name, value in recorded.items() if value is not _ABSENT})


def restore(holder: object, kind: kinds.Kind, items: list[Any], is_whole: bool) -> bool:
    """Gives it the recorded contents. Returns False if it has left an undeclared change out."""
    assert kind.write is not None
    live, recorded = kinds.mapping(kind.read(holder)), kinds.mapping(items)
    changed = [name for name in live | recorded if not kinds.is_unchanged(live.get(name, _ABSENT), recorded.get(name, _ABSENT))]
    left = {name: (live.get(name, _ABSENT), recorded.get(name, _ABSENT)) for name in changed if leaves_alone(holder, name, is_whole)}
    result = recorded | {name: value for name, (value, _) in left.items()}
    kind.write(holder, kinds.flat({name: value for name, value in result.items() if value is not _ABSENT}))
    if left or id(holder) in _withheld:
        entry(_withheld, holder, dict).clear()
        entry(_withheld, holder, dict).update(left)
    return not left or is_declared(holder)
