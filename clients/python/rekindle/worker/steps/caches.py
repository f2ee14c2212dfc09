"""Recognises what a process has cached. Such contents come from its history, so another process has different ones."""

from __future__ import annotations

import functools
import gc
import inspect
import sys
from collections import deque
from collections.abc import Callable
from types import ModuleType
from typing import Any

from ...source_files import is_own

_CACHED_FUNCTION = type(functools.cache(print))
_MAX_RESULTS = 256

_namespaces: dict[int, dict[str, Any]] = {}
_initially_empty: dict[int, object] = {}


def survey(role: Callable[..., Any]) -> None:
    """Notes the empty global containers of a role's module, and of the app's modules that it imports, once."""
    pending = [getattr(inspect.unwrap(role), "__globals__", None)]
    for variables in pending:
        if variables is None or id(variables) in _namespaces:
            continue
        _namespaces[id(variables)] = variables
        for value in list(variables.values()):
            if type(value) is ModuleType and is_own(value):
                pending.append(vars(value))
            elif issubclass(type(value), dict | list | set | deque) and not value:
                _initially_empty[id(value)] = value


def is_filled(value: object) -> bool:
    """Whether it is a global container that has got all its contents since the process began to run roles."""
    return id(value) in _initially_empty and bool(value)


def clients(function: Any) -> list[Any]:
    """The results of a function with `functools.cache` that are objects of the app's classes and compare by identity."""
    if type(function) is not _CACHED_FUNCTION or function.cache_info().currsize > _MAX_RESULTS:
        return []
    # An unbounded cache holds its results in a dict, and a bounded one directly.
    held = gc.get_referents(function)
    if function.cache_info().maxsize is None:
        held = [result for table in held if type(table) is dict for result in list(table.values())]
    return [result for result in held if _is_client(result)]


def _is_client(value: object) -> bool:
    hashing: object = type(value).__hash__
    return hashing is object.__hash__ and is_own(sys.modules.get(type(value).__module__))
