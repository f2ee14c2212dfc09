"""Records what a tool changes in the object that a framework hands to all tools, such as `deps` or `context`.

Such an object usually also holds clients and credentials, so only the fields that changed are recorded.
"""

from __future__ import annotations

import dataclasses
from typing import Any

from .. import codecs
from ..codecs import exact
from ..errors import PayloadError

Fields = dict[Any, tuple[str, bytes] | None]
"""Encoded values by name. Among changes, None stands for a deleted field."""


def snapshot(state: object) -> Fields:
    """Encodes the fields that can be encoded."""
    encoded: Fields = {}
    for name, value in _fields(state).items():
        try:
            content_type, body = codecs.join(exact.encode(value))
        except PayloadError:
            continue
        encoded[name] = content_type, bytes(body)
    return encoded


def changes(state: object, before: Fields) -> list[tuple[Any, tuple[str, bytes] | None]]:
    """The fields that differ from a snapshot."""
    changed = {name: value for name, value in snapshot(state).items() if before.get(name) != value}
    return [*changed.items(), *((name, None) for name in before if name not in _fields(state))]


def apply(state: Any, changed: list[tuple[Any, tuple[str, bytes] | None]]) -> None:
    """Repeats changes. Containers are updated in place, because the role may hold them too."""
    for name, encoded in changed:
        if encoded is None:
            (state if isinstance(state, dict) else vars(state)).pop(name, None)
            continue
        value = exact.decode(*encoded)
        current = state if isinstance(state, list | set) else _fields(state).get(name)
        if isinstance(current, list) and isinstance(value, list):
            current[:] = value
        elif isinstance(current, dict | set) and type(value) is type(current):
            current.clear()
            current.update(value)
        elif isinstance(state, dict):
            state[name] = value
        else:
            object.__setattr__(state, name, value)


def _fields(state: object) -> dict[Any, Any]:
    if isinstance(state, dict):
        return dict(state)
    if isinstance(state, list | set):
        return {"contents": state}
    names = [field.name for field in dataclasses.fields(state)] if dataclasses.is_dataclass(state) else []
    return {name: getattr(state, name) for name in names if hasattr(state, name)} | getattr(state, "__dict__", {})
