"""The real clocks, for the SDK's frequent readings. They bypass the interception that gives a role its own time."""

from __future__ import annotations

import time
from types import BuiltinFunctionType
from typing import Any, TypeVar, cast

F = TypeVar("F")


def original(function: F) -> F:
    """Calls the code of a function that is written in C, whatever its class has become."""
    call: Any = BuiltinFunctionType.__call__
    return cast(F, call.__get__(function)) if isinstance(function, BuiltinFunctionType) else function


monotonic = original(time.monotonic)
unix = original(time.time)
