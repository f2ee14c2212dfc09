"""Names classes and functions, so that another process can import them."""

from __future__ import annotations

import sys
from collections.abc import Callable
from contextvars import ContextVar
from dataclasses import dataclass
from importlib import import_module
from typing import Any

from ..errors import PayloadError

local_objects: ContextVar[dict[str, Any] | None] = ContextVar("rekindle_local_objects", default=None)
"""Set by `rekindle.testing` for an app that is declared inside a test function, and so is never loaded by another
process.
"""


@dataclass
class Rebuilt:
    """Stands for the value that `call` returns."""

    call: Callable[[], Any]


def name_of(target: Any) -> str:
    """Returns `module:qualified.name`.

    Raises:
        PayloadError: That name does not lead back to `target`.
    """
    name = f"{getattr(target, '__module__', None)}:{getattr(target, '__qualname__', None)}"
    try:
        if resolve(name) is target:
            return name
    except PayloadError:
        pass
    local = local_objects.get()
    if local is None:
        raise PayloadError(
            f"`{name.partition(':')[2]}` cannot be imported by name: define it at the top level of a module"
        )
    name = f"{name}@{id(target)}"
    local[name] = target
    return name


def variable_of(instance: Any) -> str | None:
    """Returns the name of a variable that holds `instance` in the module of its class."""
    module = sys.modules.get(type(instance).__module__)
    variables = vars(module) if module else {}
    return next((f"{type(instance).__module__}:{name}" for name, value in variables.items() if value is instance), None)


def resolve(name: str) -> Any:
    """The inverse of `name_of` and `variable_of`."""
    local = local_objects.get()
    if local and name in local:
        return local[name]
    module, _, path = name.partition(":")
    try:
        target = sys.modules.get(module) or import_module(module)
        for attribute in path.split("."):
            target = getattr(target, attribute)
    except (ImportError, AttributeError) as error:
        raise PayloadError(f"a recorded value refers to `{name}`, which cannot be imported: {error}") from None
    return target
