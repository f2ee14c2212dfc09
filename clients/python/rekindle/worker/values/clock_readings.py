"""Replaces a replay's readings of `loop.time()` by plain numbers in the values that leave a role. Mutable objects are changed in place."""

from __future__ import annotations

import operator
from typing import Any

from ...codecs.state import SCALARS
from ..replay.clock import Reading, ReplayClock
from . import kinds

_MAX_DEPTH = 32


def plain_arguments(
    clock: ReplayClock, function: Any, arguments: tuple[Any, ...], keywords: dict[str, Any]
) -> tuple[tuple[Any, ...], dict[str, Any]]:
    """For a step's function and arguments, because some serialisers refuse a subclass of `float`. Returns the arguments."""
    if not clock.held:
        return arguments, keywords
    _, arguments, values = _replace(clock, (function, arguments, tuple(keywords.values())), set())
    return arguments, dict(zip(keywords, values))


def without_readings(clock: ReplayClock | None, value: Any) -> Any:
    """For a value that is encoded, because C code would not shift them. While the clock is ahead, they need no shift."""
    return _replace(clock, value, set()) if clock is not None and clock.held and clock.has_returned else value


def _replace(clock: ReplayClock, value: Any, seen: set[int], depth: int = 0) -> Any:
    if isinstance(value, Reading) and value.clock is clock:
        return clock.copy_of(value)
    if type(value) in SCALARS or id(value) in seen or depth > _MAX_DEPTH:
        return value
    if (kind := kinds.of(value, is_whole=True)) is None or kind in (kinds.ENCODED, kinds.SET, *kinds.ARRAYS):
        return value
    if not isinstance(value, tuple):
        seen.add(id(value))
    items = kind.read(value)
    replaced = [_replace(clock, item, seen, depth + 1) for item in items]
    if all(map(operator.is_, items, replaced)):
        return value
    if type(value) is tuple or (isinstance(value, tuple) and hasattr(value, "_make")):
        return getattr(value, "_make", tuple)(replaced)
    if kind.write is not None:
        kind.write(value, replaced)
    return value
