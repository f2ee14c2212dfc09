"""Keeps the rules by which a step's changes to an object were recorded in editions 1 and 2, which only journals from releases
up to 0.8.0 use. Those journals store positions in these attributes.

It sees neither the slots of a plain class nor the private attributes of a model. It repeats a step's changes to the
public attributes of an object with a connection all or not at all, and leaves the private ones alone, unless the object has only locks.
"""

from __future__ import annotations

import inspect
from collections.abc import Mapping
from typing import Any

from ...codecs.state import is_unset


def assign(value: Any, attributes: Mapping[str, Any]) -> None:
    """The inverse of `state.recorded`."""
    getattr(value, "__dict__", {}).clear()
    for name, item in attributes.items():
        object.__setattr__(value, name, item)


def is_private(name: str) -> bool:
    """Without a declaration, such an attribute of an object with a connection is not restored."""
    return name.startswith("_")


def configuration(cls: type, attributes: dict[str, Any]) -> dict[str, Any] | None:
    """The attributes that the stored digests of a claim cover, if the class has the name of a client."""
    if not cls.__name__.endswith(("Client", "Connection", "Pool")):
        return None
    kept = {name.lstrip("_"): value for name, value in attributes.items()}
    parameters = inspect.signature(cls).parameters
    return {name: kept[name] for name in parameters} if set(parameters) <= set(kept) else attributes


def may_connect(holder: object, before: Mapping[str, Any], after: Mapping[str, Any]) -> bool:
    """Whether it has filled in an undeclared attribute, as a client does when it logs in. A new process must do that again."""
    cls = type(holder)
    declared = getattr(cls, "__dataclass_fields__", None) or getattr(cls, "model_fields", ())
    undeclared = (name for name in after if name not in declared or name.startswith("_"))
    return any(is_unset(before.get(name)) and not is_unset(after[name]) for name in undeclared)
