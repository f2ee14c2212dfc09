"""The real clocks, for the SDK's frequent readings. They bypass the interception that gives a role its own time."""

from __future__ import annotations

import time
from collections.abc import Callable
from importlib.util import module_from_spec
from types import BuiltinFunctionType
from typing import Any, TypeVar, cast

F = TypeVar("F")


def original(function: F) -> F:
    """Calls the code of a function that is written in C, whatever its class has become."""
    call: Any = BuiltinFunctionType.__call__
    return cast(F, call.__get__(function)) if isinstance(function, BuiltinFunctionType) else function


unhooked: Any = module_from_spec(cast(Any, time.__spec__))
"""A second instance of `time`. Its functions are other objects, and faster than those of `original`."""
monotonic: Callable[[], float] = unhooked.monotonic
unix: Callable[[], float] = unhooked.time
