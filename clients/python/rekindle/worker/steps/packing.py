"""Saves functions with their arguments, for another process to call.

Stored values name `Packed` by this module's path, so it cannot move.
"""

from __future__ import annotations

from dataclasses import dataclass
from functools import partial
from importlib import import_module
from types import FunctionType, ModuleType
from typing import Any

from ... import codecs
from ...codecs import exact
from ..replay.run import RoleRun
from . import residents


@dataclass
class Packed:
    """An encoded value that may hold lambdas, nested functions and objects of the process."""

    content_type: str
    body: bytes
    has_residents: bool
    """It can be unpacked only after the role's `on_load` function has run."""

    def unpack(self) -> Any:
        """Returns the value.

        Raises:
            PayloadError: The code no longer has something to which the value refers.
        """
        return exact.decode(self.content_type, self.body)


def pack(run: RoleRun, function: object, *rest: object) -> Packed:
    """Encodes the tuple `(function, *rest)`.

    Raises:
        PayloadError: Another process could not rebuild it.
    """
    known, has_residents = residents.Residents(run, function), False

    def substitute(value: Any) -> partial[Any] | None:
        nonlocal has_residents
        if isinstance(value, FunctionType):
            from ...codecs import functions

            return functions.describe(undecorated(value))
        if isinstance(value, ModuleType):
            return partial(import_module, value.__name__)
        if (path := known.path(value)) is None:
            return None
        has_residents = True
        return partial(residents.find, path, type(value).__qualname__)

    content_type, body = codecs.join(exact.encode((function, *rest), substitute=substitute))
    return Packed(content_type, body, has_residents)


def undecorated(function: FunctionType) -> FunctionType:
    """Removes `@rekindle.step`, which does nothing inside a step."""
    inner = getattr(function, "__wrapped__", None)
    is_step = function.__globals__.get("__name__") == "rekindle.steps"
    return inner if is_step and isinstance(inner, FunctionType) else function
