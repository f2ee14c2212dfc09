"""Records what a tool changes in the object that a framework hands to all tools, such as `deps` or `context`.

Such an object usually also holds clients and credentials, so only the fields that changed are recorded. The role may
hold a field's value too, so a replay changes an object in place exactly if the tool did.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Callable
from typing import Any, NamedTuple

from .. import codecs
from ..codecs import exact
from ..errors import PayloadError
from ..worker.steps import current_attempt
from ..worker.values import holders

Change = tuple[Any, str, Any]
"""A field's name, with `set` or `fill` and an encoded value, `inner` and the changes of its fields, or `delete`."""


class _Field(NamedTuple):
    value: object
    encoded: tuple[str, bytes] | None
    inner: Snapshot | None


Snapshot = dict[Any, _Field]


def snapshot(state: object) -> Snapshot:
    """Encodes the fields that can be encoded."""
    fields = {}
    for name, value in _fields(state).items():
        encoded = _encode(value)
        fields[name] = _Field(value, encoded, snapshot(value) if encoded and _is_record(value) else None)
    return fields


def changes(state: object, before: Snapshot, report_loss: Callable[[Any, Any], None]) -> list[Change]:
    """The fields that differ from a snapshot. `report_loss` gets those that can no longer be encoded."""
    fields = _fields(state)
    found: list[Change] = [(name, "delete", None) for name in before if name not in fields]
    for name, value in fields.items():
        old, encoded = before.get(name), _encode(value)
        if old is not None and old.encoded == encoded:
            continue
        if old is not None and old.value is value and old.inner is not None:
            found.append((name, "inner", changes(value, old.inner, report_loss)))
        elif encoded is None:
            report_loss(name, value)
        else:
            is_filled = old is not None and old.value is value and isinstance(value, list | dict | set)
            found.append((name, "fill" if is_filled else "set", encoded))
    return found


def apply(state: Any, changed: list[Change]) -> None:
    """Repeats changes."""
    for name, kind, content in changed:
        current = _fields(state).get(name)
        if kind == "delete":
            (state if isinstance(state, dict) else vars(state)).pop(name, None)
        elif kind == "inner":
            apply(current, content)
        elif kind == "fill" and isinstance(current, list):
            current[:] = exact.decode(*content)
        elif kind == "fill" and isinstance(current, dict | set):
            current.clear()
            current.update(exact.decode(*content))
        elif isinstance(state, dict):
            state[name] = exact.decode(*content)
        else:
            object.__setattr__(state, name, exact.decode(*content))
            # Pydantic's `exclude_unset` depends on it.
            getattr(state, "__pydantic_fields_set__", set()).add(name)


class Tracker:
    """Follows one object through the attempts of a step."""

    def __init__(self, state: object) -> None:
        self._state = state
        self._before: Snapshot | None = None

    def begin(self) -> None:
        """Starts to watch, unless an attempt has ended without `take`."""
        if self._before is None:
            self._before = snapshot(self._state)

    def take(self) -> list[Change]:
        """The changes since `begin`."""
        before, self._before = self._before, None
        return [] if before is None else changes(self._state, before, _report_loss)

    def repeat(self, changed: list[Change]) -> None:
        """Makes recorded changes."""
        apply(self._state, changed)


def _report_loss(field: object, value: object) -> None:
    """Each process has its own connections."""
    if (attempt := current_attempt.get()) is not None and not holders.reaches_resource([value]):
        attempt.loss = f"what it stored in the field `{field}` of `deps`, `context` or the state cannot be encoded"


def _encode(value: object) -> tuple[str, bytes] | None:
    try:
        content_type, body = codecs.join(exact.encode(value))
    except PayloadError:
        return None
    return content_type, bytes(body)


def _is_record(value: object) -> bool:
    return not isinstance(value, type) and (
        dataclasses.is_dataclass(value) or hasattr(value, "__pydantic_fields_set__")
    )


def _fields(state: object) -> dict[Any, Any]:
    if isinstance(state, dict):
        return dict(state)
    if isinstance(state, list | set):
        return {"contents": state}
    names = [field.name for field in dataclasses.fields(state)] if dataclasses.is_dataclass(state) else []
    return {name: getattr(state, name) for name in names if hasattr(state, name)} | getattr(state, "__dict__", {})
