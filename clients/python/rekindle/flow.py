"""Validates and encodes flow control options: the keys and priorities of sessions, and the limits, heartbeats and hedging of steps."""

from __future__ import annotations

import inspect
import re
from collections.abc import Callable, Mapping
from typing import Any

from . import permits
from .durations import milliseconds
from .errors import AppError, UsageError

READONLY = "__rekindle_readonly__"
"""Marks a step as read-only. `Context.step` passes the keyword `readonly` on to the function."""
HOLD = "__rekindle_hold__"
OPTIONAL = "__rekindle_optional__"
"""Marks a read-only step that an earlier release did not record. In such a replay, it returns None."""
UNTRACKED = "__rekindle_untracked__"
"""Marks a step that promises not to change its arguments."""
VARIES = "__rekindle_varies__"
"""Names the arguments of a step that may differ in a replay."""
POST = "__rekindle_post__"
"""Passes `Call.post`."""
HEARTBEAT_TIMEOUT = "__rekindle_heartbeat_timeout__"
"""Passes that option of `rekindle.step`."""
HEDGE = "__rekindle_hedge__"
"""Passes that option of `rekindle.step`."""
DECORATED = "__rekindle_limit__"
"""The keyword by which `rekindle.step` passes its tuple of `Permit`s, apart from the function's own arguments."""

_RATE = re.compile(r"\s*(\d+)\s*/\s*([\d.]*)\s*([a-z]+)\s*")
_MAX_COUNT = (1 << 32) - 1


def declare_limit(name: str, rate: str | None, concurrent: int | None, burst: int | None) -> dict[str, Any]:
    """Returns a limit as the manifest has it."""
    if not isinstance(name, str) or not re.fullmatch(r"[A-Za-z0-9_.-]{1,64}", name):
        raise AppError(f"{name!r} is not a limit's name: use 1 to 64 letters, digits, `-`, `_` or `.`")
    for option, count in (("concurrent", concurrent), ("burst", burst)):
        if count is not None and not (type(count) is int and 1 <= count <= _MAX_COUNT):
            raise AppError(f"limit `{name}`: `{option}` must be an integer of at least 1, but is {count!r}")
    if rate is None and (concurrent is None or burst is not None):
        raise AppError(f'limit `{name}` needs `rate="10/s"`{"" if burst else ", `concurrent=5` or both"}')
    return {"rate": None if rate is None else {**_rate(name, rate), "burst": burst}, "concurrent": concurrent}


def _rate(name: str, rate: object) -> dict[str, int]:
    match = _RATE.fullmatch(rate) if isinstance(rate, str) else None
    try:
        period_ms = milliseconds((match[2] or "1") + match[3], "rate") if match else 0
    except ValueError:
        period_ms = 0
    if match is None or not period_ms or not 1 <= int(match[1]) <= _MAX_COUNT:
        raise AppError(f'limit `{name}`: `rate` must be like "10/s", "600/m" or "100/15m", but is {rate!r}')
    return {"count": int(match[1]), "period_ms": period_ms}


def take_limit(
    declared: Mapping[str, object],
    step: str,
    function: Callable[..., Any],
    args: tuple[Any, ...],
    kwargs: dict[str, Any],
) -> str:
    """Removes a step's `limit` and `limit_key` from `kwargs`, and returns them as a field of the `step` frame."""
    if DECORATED in kwargs:
        named = kwargs.pop(DECORATED)
    elif _names_limit(declared, function, kwargs):
        named = permits.named(kwargs.pop("limit"), kwargs.pop("limit_key", None))
    else:
        return ""
    return permits.frame_field(named, declared, step, args, kwargs)


def _names_limit(declared: Mapping[str, object], function: Callable[..., Any], kwargs: Mapping[str, Any]) -> bool:
    """`limit` is also a common parameter of step functions, which keep getting it unless it names a declared limit."""
    limit = kwargs.get("limit")
    items = limit if isinstance(limit, list | tuple) else (limit,)
    if any(isinstance(item, permits.Permit) or (isinstance(item, str) and item in declared) for item in items):
        return True
    return isinstance(limit, str | list | tuple) and _refuses(function, "limit")


def take_heartbeat_timeout(function: Callable[..., Any], kwargs: dict[str, Any]) -> Any:
    """Removes that option from `kwargs`. A function that accepts the keyword keeps getting it."""
    if "heartbeat_timeout" in kwargs and HEARTBEAT_TIMEOUT not in kwargs and _refuses(function, "heartbeat_timeout"):
        return kwargs.pop("heartbeat_timeout")
    return kwargs.pop(HEARTBEAT_TIMEOUT, None)


def take_hedge(function: Callable[..., Any], kwargs: dict[str, Any]) -> bool:
    """Removes that option from `kwargs`. A function that accepts the keyword keeps getting it, and so does a wrapper."""
    if "hedge" in kwargs and DECORATED not in kwargs and _refuses(function, "hedge", follow_wrapped=False):
        return check_hedge(kwargs.pop("hedge"))
    return bool(kwargs.pop(HEDGE, False))


def check_hedge(hedge: object) -> bool:
    """Returns a valid value of that option, or raises `UsageError`."""
    if not isinstance(hedge, bool):
        raise UsageError(f"`hedge` must be True or False, but is {hedge!r}")
    return hedge


def _refuses(function: Callable[..., Any], keyword: str, follow_wrapped: bool = True) -> bool:
    try:
        inspect.signature(function, follow_wrapped=follow_wrapped).bind_partial(**{keyword: None})
    except TypeError:
        return True
    except ValueError:
        pass
    return False


def check_priority(priority: object, error: Callable[[str], Exception]) -> int:
    """Returns a valid priority, or raises `error`."""
    if not isinstance(priority, int) or not -(1 << 31) <= priority < 1 << 31:
        raise error(f"`priority` must be a 32-bit integer, but is {priority!r}")
    return int(priority)


def child_flow(key: object, priority: int, fair_key: object) -> dict[str, Any]:
    """Returns the fields that a child's keys and priority add to the `call` frame."""
    flow = {"key": permits.key_text(key), "priority": check_priority(priority, UsageError)}
    if turn := permits.key_text(fair_key):
        flow["fair_key"] = turn
    return {"flow": flow} if any(flow.values()) else {}
