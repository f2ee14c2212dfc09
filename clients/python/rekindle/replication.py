"""Converts the options of `App.role` for standbys, copies and planned restarts to fields of the app's manifest."""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import Any

from .durations import Duration, milliseconds
from .errors import AppError

_UNITS = {"b": 1} | {
    prefix + suffix: base**power
    for power, prefix in enumerate("kmgt", 1)
    for suffix, base in (("b", 1000), ("ib", 1024), ("", 1024))
}


def settings(
    standby: int | None,
    replicas: int | None,
    restart_every: Duration | int | None,
    restart_above: int | str | None,
    relies_on: str | Sequence[str] | None,
) -> dict[str, Any]:
    """Converts the keywords of `App.role`. The cluster checks whether the values fit together."""
    keys: dict[str, Any] = {}
    for name, count in (("standby", standby), ("replicas", replicas)):
        if count is not None:
            if type(count) is not int or not 0 <= count < 1 << 16:
                raise AppError(f"`{name}` must be a number of processes, but is {count!r}")
            keys[name] = count
    if restart_every is not None:
        keys |= _period(restart_every)
    if restart_above is not None:
        keys["restart_above_bytes"] = size(restart_above, "restart_above")
    if relies_on is not None:
        roles = [relies_on] if isinstance(relies_on, str) else relies_on
        if not isinstance(roles, Sequence) or not all(isinstance(role, str) for role in roles):
            raise AppError(f'`relies_on` must list names of roles, such as ["db"], but is {relies_on!r}')
        keys["relies_on"] = list(roles)
    return keys


def _period(value: Duration | int) -> dict[str, int]:
    if isinstance(value, str) and (match := re.fullmatch(r"\s*(\d+)\s*(sessions?)?\s*", value)):
        value = int(match[1])
    if type(value) is int and 0 <= value < 1 << 63:
        return {"restart_every_sessions": value}
    try:
        return {"restart_every_ms": milliseconds(value, "restart_every")}
    except ValueError:
        raise AppError(
            f'`restart_every` must be a duration such as "1h" or a number of sessions such as 500, but is {value!r}'
        ) from None


def size(value: int | str, keyword: str) -> int:
    """Converts the value of a keyword to bytes."""
    count = value if type(value) is int else -1
    if isinstance(value, str) and (match := re.fullmatch(r"\s*(\d+(?:\.\d+)?)\s*([a-z]*)\s*", value.lower())):
        count = round(float(match[1]) * _UNITS[match[2] or "b"]) if (match[2] or "b") in _UNITS else -1
    if not 0 <= count < 1 << 63:
        raise AppError(f'`{keyword}` must be a number of bytes or a size such as "2GiB", but is {value!r}')
    return count
