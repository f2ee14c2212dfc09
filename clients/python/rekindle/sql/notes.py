"""Copies and merges what an application notes on an ORM session for its `after_commit` listeners, such as `session.info["jobs"]`.

A listener usually consumes the notes of its commit. While listeners wait for the step's commit, the application may replace
or remove notes that no listener has seen, so each commit keeps a copy.
"""

from __future__ import annotations

import copy
from collections.abc import Collection
from operator import is_
from typing import Any

Notes = dict[Any, Any]

_MAX_DEPTH = 6
_ABSENT = object()


def of(session: Any, builtin: Collection[str]) -> Notes:
    """Copies the session's `info`, and its attributes other than the `builtin` ones."""
    added = {name: value for name, value in vars(session).items() if name not in builtin and not hasattr(type(session), name)}
    return {name: _copy(value) for name, value in (added | {"info": session.info}).items()}


def includes(later: Any, earlier: Any, depth: int = _MAX_DEPTH) -> bool:
    """Whether nothing was replaced or removed in between."""
    if later is earlier or type(later) is not type(earlier) or not depth:
        return later is earlier
    if isinstance(later, dict):
        return all(key in later and includes(later[key], value, depth - 1) for key, value in earlier.items())
    if isinstance(later, list):
        return len(later) >= len(earlier) and all(map(is_, later, earlier))
    return isinstance(later, set) and later >= earlier


def carry(live: Notes, earlier: Notes, later: Notes, depth: int = _MAX_DEPTH) -> bool:
    """Repeats the changes between two copies on what the listeners have left. Returns whether any of them adds a note."""
    has_added = False
    for key in earlier.keys() - later.keys():
        live.pop(key, None)
    for key, new in later.items():
        old, left = earlier.get(key, _ABSENT), live.get(key)
        if includes(new, old) and includes(old, new):
            continue
        if isinstance(new, dict) and isinstance(old, dict) and depth and not _is_frozen(new):
            live[key] = left if isinstance(left, dict) and not _is_frozen(left) else _emptied(new)
            has_added |= carry(live[key], old, new, depth - 1)
            continue
        if includes(new, old) and isinstance(new, list):
            live[key] = [*(left or ()), *new[len(old) :]]
        elif includes(new, old) and isinstance(new, set):
            live[key] = {*(left or ()), *(new - old)}
        else:
            live[key] = _copy(new)
        has_added |= bool(new) if isinstance(new, list | set | dict) else new is not None and new is not False
    return has_added


def _copy(value: Any, depth: int = _MAX_DEPTH) -> Any:
    if not depth or not isinstance(value, list | set | dict) or _is_frozen(value):
        return value
    if not isinstance(value, dict):
        return copy.copy(value)
    duplicate = _emptied(value)
    duplicate.update({key: _copy(item, depth - 1) for key, item in value.items()})
    return duplicate


def _is_frozen(container: Any) -> bool:
    """Whether it is of a subclass that refuses changes, such as SQLAlchemy's `immutabledict`."""
    if type(container) in (dict, list, set):
        return False
    try:
        if (duplicate := copy.copy(container)) is container:
            return True
        duplicate.clear()
    except Exception:
        return True
    return False


def _emptied(value: Notes) -> Notes:
    """Keeps the factory of a `defaultdict`."""
    (duplicate := copy.copy(value)).clear()
    return duplicate
