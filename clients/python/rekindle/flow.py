"""Validates and encodes flow control options: the keys and priorities of sessions, and the limits, heartbeats and hedging of steps."""

from __future__ import annotations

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
REFUSALS = "__rekindle_refusals__"
"""Passes that option of `rekindle.step`."""
DECORATED = "__rekindle_limit__"
"""The keyword by which `rekindle.step` passes its tuple of `Permit`s, apart from the function's own arguments."""
Options = tuple[str, Any, bool]
"""A step's limits as a field of the `step` frame, its `heartbeat_timeout` and its `hedge`."""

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


def take_options(
    declared: Mapping[str, object], step: str, function: Callable[..., Any], args: tuple[Any, ...], kwargs: dict[str, Any]
) -> Options:
    """Removes a step's limits, `heartbeat_timeout` and `hedge` from `kwargs`. The call of a decorated step keeps those keywords."""
    if DECORATED in kwargs:
        limits = kwargs.pop(DECORATED)
        heartbeat_timeout, hedge = kwargs.pop(HEARTBEAT_TIMEOUT, None), kwargs.pop(HEDGE, False)
        return permits.frame_field(limits, declared, step, args, kwargs) if limits else "", heartbeat_timeout, hedge
    heartbeat_timeout, hedge = kwargs.pop("heartbeat_timeout", None), check_hedge(kwargs.pop("hedge", False))
    if not _names_limits(limit := kwargs.get("limit")):
        return "", heartbeat_timeout, hedge
    name = getattr(function, "__name__", "function")
    if isinstance(limit, list | tuple) and not limit:
        raise UsageError(
            f"step `{step}`: an empty `limit` may be an option of the step or an argument of its function; "
            f"omit it if the step has no limit, or pass it to the function with `functools.partial({name}, limit={limit!r})`"
        )
    limits = permits.named(kwargs.pop("limit"), kwargs.pop("limit_key", None))
    try:
        return permits.frame_field(limits, declared, step, args, kwargs), heartbeat_timeout, hedge
    except UsageError as error:
        if isinstance(limit, str) and limit not in declared:
            raise UsageError(f"{error}, or pass it to the function with `functools.partial({name}, limit={limit!r})`") from None
        raise


def _names_limits(limit: object) -> bool:
    """Any other value, such as a number of rows, is for the step's function."""
    items = limit if isinstance(limit, list | tuple) else (limit,)
    return not items or any(isinstance(item, str | permits.Permit) for item in items)


def check_hedge(hedge: object) -> bool:
    """Returns a valid value of that option, or raises `UsageError`."""
    if not isinstance(hedge, bool):
        raise UsageError(f"`hedge` must be True or False, but is {hedge!r}")
    return hedge


def check_refusals(refusals: Any) -> tuple[type[BaseException], ...]:
    """Returns the classes of that option, or raises `UsageError`."""
    if (classes := _error_classes(refusals)) is None:
        raise UsageError(f"`refusals` must be an exception class or a tuple of them, but is {refusals!r}")
    return classes


def take_refusals(kwargs: dict[str, Any]) -> tuple[type[BaseException], ...]:
    """Removes a step's `refusals` from `kwargs`. Any value other than exception classes is for the step's function."""
    if REFUSALS in kwargs or DECORATED in kwargs:
        return tuple(kwargs.pop(REFUSALS, ()))
    if classes := _error_classes(kwargs.get("refusals", ())):
        del kwargs["refusals"]
    return classes or ()


def _error_classes(value: Any) -> tuple[type[BaseException], ...] | None:
    classes = tuple(value) if isinstance(value, tuple | list | set | frozenset) else (value,)
    return classes if all(isinstance(it, type) and issubclass(it, BaseException) for it in classes) else None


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
