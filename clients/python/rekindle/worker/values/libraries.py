"""Reads the containers and attrs objects of libraries, and SQLite's connections, so that `mutations` sees a step change data that only this process has.

Such an object may instead stand for a file or a server, which a replay must not change again. So no method of a container is
called: its attributes are read, and a replay restores those. A container that leads to anything but data is left alone.
So is a *record*, an attrs object, because generated API clients are such objects.
"""

from __future__ import annotations

import contextlib
import os
import sys
import threading
import weakref
from collections.abc import MutableMapping, MutableSequence, MutableSet
from functools import cached_property, lru_cache
from itertools import islice
from types import ModuleType
from typing import Any

from ...codecs import attrs_classes, state
from ...codecs.plain import lineage
from ...codecs.state import SCALARS
from . import documents, kinds
from .kinds import Kind, Position

_OTHER_CONTAINERS = ("http.CookieJar", "networkx.Graph")
"""They implement none of the mutable classes of `collections.abc`."""
_INERT = (type(threading.Lock()), type(threading.RLock()), weakref.ref, ModuleType, type)
_MAX_EXAMINED = 200
_MAX_EXAMINED_ITEMS = 16


@lru_cache(maxsize=1024)
def kind_of(cls: type) -> Kind | None:
    """For a class that `kinds` does not follow. None if it is not among these either."""
    names = lineage(cls)
    if "sqlite3.Connection" in names:
        return DATABASE
    if "sqlite3.Cursor" in names:
        return _CURSOR
    if "multidict.MultiDict" in names or "multidict.CIMultiDict" in names:
        return _PAIRS
    # Those of the standard library stand for files or the environment, or are in `documents`.
    is_container = issubclass(cls, MutableMapping | MutableSequence | MutableSet) and _package(cls) not in sys.stdlib_module_names
    if is_container or not names.isdisjoint(_OTHER_CONTAINERS):
        return _CONTAINER
    return None if attrs_classes.fields(cls) is None else RECORD


def is_known(value: object) -> bool:
    """Whether this module has its kind."""
    cls: type = type(value)
    return kinds.of_class(cls, True) is None and documents.kind_of(cls) is None and kind_of(cls) is not None


def is_record(value: object) -> bool:
    """Whether its kind is `RECORD`."""
    cls: type = type(value)
    return kind_of(cls) is RECORD and is_known(value)


def has_address(value: object) -> bool:
    """Whether one of its attributes is a path or a URL."""
    return any(isinstance(it, os.PathLike) or (type(it) is str and (os.path.isabs(it) or "://" in it)) for it in state.of(value).values())


def is_in_memory(value: Any) -> bool:
    """Whether this module has its kind, and it stands for nothing outside the process."""
    if not is_known(value):
        return False
    cls: type = type(value)
    if kind_of(cls) is _CURSOR:
        return is_in_memory(value.connection)
    if kind_of(cls) is RECORD:
        return bool(_read_record(value)) and not has_address(value)
    return _has_no_file(value) if kind_of(cls) is DATABASE else _has_only_data(value)


def _package(cls: type) -> str:
    return cls.__module__.partition(".")[0]


def _has_only_data(container: object) -> bool:
    if has_address(container):
        return False
    packages = {_package(it) for it in type(container).__mro__} - {"abc", "builtins"}
    found, seen = list(state.of(container).values()), {id(container)}
    for value in islice(found, _MAX_EXAMINED):
        if type(value) in SCALARS or id(value) in seen or isinstance(value, _INERT):
            continue
        seen.add(id(value))
        if isinstance(value, dict | list | set | tuple):
            found += islice(dict.values(value) if isinstance(value, dict) else value, _MAX_EXAMINED_ITEMS)
        elif (kind := kinds.of(value)) is not None:
            found += kind.read(value)[: 2 * _MAX_EXAMINED_ITEMS]
        elif _package(type(value)) in packages or _is_container(value) or type(value).__module__ == "http.cookiejar":
            found += state.of(value).values()
        elif not kinds.can_store(value):
            return False
    return True


def _is_container(value: object) -> bool:
    cls: type = type(value)
    return is_known(value) and kind_of(cls) in (_CONTAINER, _PAIRS)


def _data(container: object) -> dict[str, Any]:
    """Its attributes without locks, and without the views that a mere read creates, such as the inverse of a mapping."""
    cls = type(container)
    stored = ((name, it) for name, it in state.of(container).items() if type(it) is not cls and not isinstance(getattr(cls, name, None), cached_property))
    return {name: it for name, it in stored if not kinds.is_resource(it) or _is_container(it)}


def _read_container(container: object) -> list[Any]:
    # The thread of another step may be changing it.
    with contextlib.suppress(RuntimeError):
        return kinds.flat(_data(container)) if _has_only_data(container) else []
    return []


def _write_container(container: object, items: list[Any]) -> None:
    replaced = _data(container)
    state.assign(container, {name: it for name, it in state.of(container).items() if name not in replaced} | kinds.mapping(items))


def _read_record(record: object) -> list[Any]:
    """One that leads to a connection, a lock or a secret has no contents."""
    items = kinds.flat(state.of(record))
    found, seen = items[1::2], {id(record)}
    for value in islice(found, _MAX_EXAMINED):
        if type(value) in SCALARS or id(value) in seen:
            continue
        seen.add(id(value))
        if (kind := kinds.of(value)) is not None:
            found += kind.read(value)[: 2 * _MAX_EXAMINED_ITEMS]
        elif is_record(value):
            found += state.of(value).values()
        elif not (kinds.encodes(value) or is_in_memory(value)):
            return []
    return items


def _write_pairs(pairs: Any, items: list[Any]) -> None:
    pairs.clear()
    pairs.extend(list(zip(items[::2], items[1::2])))


def _read_database(connection: Any) -> list[Any]:
    """A closed one has no contents."""
    with contextlib.suppress(sys.modules["sqlite3"].Error):
        return [Position(connection.total_changes)]
    return []


def _has_no_file(connection: Any) -> bool:
    """False also if it is closed, or belongs to another thread."""
    with contextlib.suppress(sys.modules["sqlite3"].Error), contextlib.closing(connection.cursor()) as cursor:
        cursor.row_factory = None
        return not any(file for _, _, file in cursor.execute("PRAGMA database_list").fetchall())
    return False


DATABASE = Kind(_read_database, lambda connection, items: None)
"""A change to it is a loss."""
_CURSOR = Kind(lambda cursor: [cursor.connection])
_CONTAINER = Kind(_read_container, _write_container)
_PAIRS = Kind(lambda pairs: [part for key, item in pairs.items() for part in (str.__str__(key), item)], _write_pairs)
RECORD = Kind(_read_record, kinds.WHOLE.write)
KINDS = frozenset((DATABASE, RECORD, _CURSOR, _CONTAINER, _PAIRS))
