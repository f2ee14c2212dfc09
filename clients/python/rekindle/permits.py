"""Defines `Permit`, by which a step names a concurrency or rate limit with its key and cost, and encodes permits for the agent."""

from __future__ import annotations

import json
import math
import numbers
from collections.abc import Callable, Mapping, Sequence
from dataclasses import KW_ONLY, dataclass
from typing import Any

from .errors import UsageError, printable

_MAX_LIMITS = 4
_MAX_COST = (1 << 32) - 1
_KEY_CHARACTERS = 1000


@dataclass(frozen=True)
class Permit:
    """One of a step's limits, as in `limit=["provider", Permit("tenant", key=tenant_of), Permit("tokens", cost=estimate)]`.

    An attempt starts once all its limits allow it, whatever their order in the list. While it waits for a limit with a key, it
    holds none without one. A function for `key` or `cost` gets the step's arguments. It runs in the role, also in a replay, so it
    must have no effect. In the AI integrations it gets one argument: the text of a model's prompt, the arguments of a tool as a
    dict, or the input of a LangGraph node.

    Several limits or a cost need feature level 12.

    Attributes:
        name: A limit that `app.limit` declares.
        key: A value, or a function that returns one. Each value has the whole limit to itself.
        cost: A number, or a function that returns one. Each attempt counts so often against the limit's `rate`, and once against
            `concurrent`. It is rounded up, to at least 1. An attempt that costs more than `burst` waits until the whole burst is
            available, and later attempts wait until the rate has made up for the rest.
    """

    name: str
    _: KW_ONLY
    key: object = None
    cost: float | Callable[..., float] = 1

    def __post_init__(self) -> None:
        if not isinstance(self.name, str):
            raise UsageError(f"a `Permit` must name a limit that `app.limit` declares, but names {self.name!r}")
        if not callable(self.cost):
            _tokens(self.name, self.cost)


Limits = str | Permit | Sequence[str | Permit]
"""The option `limit` of a step."""


def _tokens(name: str, cost: Any) -> int:
    if isinstance(cost, bool) or not isinstance(cost, numbers.Real) or cost < 0 or not cost <= _MAX_COST:
        raise UsageError(f"the cost for limit `{name}` must be a number from 0 to {_MAX_COST}, but is {cost!r}")
    return max(1, math.ceil(float(cost)))


def key_text(key: object) -> str:
    """The key of a limit or of a child, as a frame has it."""
    return "" if key is None else printable(str(key)[:_KEY_CHARACTERS])


def named(limit: object, limit_key: object = None) -> tuple[Permit, ...]:
    """Returns the permits that the options `limit` and `limit_key` stand for, or raises `UsageError`."""
    if isinstance(limit, str):
        return (Permit(limit, key=limit_key),)
    if limit_key is not None:
        raise UsageError(f"`limit_key` needs the name of one limit, but `limit` is {limit!r}; in a list, write `Permit(name, key=...)`")
    items = () if limit is None else limit if isinstance(limit, list | tuple) else (limit,)
    if not all(isinstance(item, str | Permit) for item in items):
        raise UsageError(f"`limit` must name a limit that `app.limit` declares, or be a `Permit` or a list of them, but is {limit!r}")
    if len(items) > _MAX_LIMITS:
        raise UsageError(f"a step has at most {_MAX_LIMITS} limits, but `limit` names {len(items)}")
    return tuple(Permit(item) if isinstance(item, str) else item for item in items)


def with_argument(permits: Sequence[Permit], argument: Callable[[], object]) -> tuple[Permit, ...]:
    """For a step that wraps the user's function: the functions of the permits get `argument()` instead of the step's arguments."""

    def bound(option: Any) -> Any:
        return (lambda *_: option(argument())) if callable(option) else option

    return tuple(Permit(permit.name, key=bound(permit.key), cost=bound(permit.cost)) for permit in permits)


def frame_field(
    permits: Sequence[Permit], declared: Mapping[str, object], step: str, args: Sequence[Any], kwargs: Mapping[str, Any]
) -> str:
    """Returns the part of the `step` frame that names the limits of a call."""
    demands: list[dict[str, object]] = []
    for permit in permits:
        if permit.name not in declared:
            known = ", ".join(f"`{known}`" for known in declared) or "none"
            raise UsageError(
                f"step `{step}` names the limit {permit.name!r}, but the app's limits are: {known}; "
                f'declare it with `app.limit({permit.name!r}, rate="10/s")`'
            )
        key = permit.key(*args, **kwargs) if callable(permit.key) else permit.key
        cost = _tokens(permit.name, permit.cost(*args, **kwargs) if callable(permit.cost) else permit.cost)
        demands.append({"name": permit.name, "key": key_text(key), **({"cost": cost} if cost > 1 else {})})
    is_plain = len(demands) == 1 and "cost" not in demands[0]
    return ',"limit":' + json.dumps(demands[0] if is_plain else demands) if demands else ""


def names_in(field: str) -> list[str]:
    """The limits that a result of `frame_field` names."""
    value = json.loads(field.partition(":")[2] or "[]")
    return [limit["name"] for limit in (value if isinstance(value, list) else [value])]
