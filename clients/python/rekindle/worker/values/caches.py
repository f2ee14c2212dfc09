"""Finds the app's objects, such as API clients, that a function with `functools.cache` holds. They count as state of the process and not of
the role, because another process has cached different ones.
"""

from __future__ import annotations

import functools
import gc
import sys
from typing import Any

from ...source_files import is_own

_CACHED_FUNCTION = type(functools.cache(print))
_MAX_RESULTS = 256


def clients(function: Any) -> list[Any]:
    """The results of a function with `functools.cache` that are objects of the app's classes and compare by identity."""
    return list(filter(_is_client, results(function)))


def results(function: Any) -> list[Any]:
    """The results of a function with `functools.cache`, among other objects that it holds."""
    if type(function) is not _CACHED_FUNCTION or function.cache_info().currsize > _MAX_RESULTS:
        return []
    # An unbounded cache holds its results in a dict, and a bounded one directly.
    held = gc.get_referents(function)
    if function.cache_info().maxsize is None:
        held = [result for table in held if type(table) is dict for result in list(table.values())]
    return held


def _is_client(value: object) -> bool:
    hashing: object = type(value).__hash__
    return hashing is object.__hash__ and is_own(sys.modules.get(type(value).__module__))
