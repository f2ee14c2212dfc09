"""Replaces functions of the OpenAI Agents SDK's objects in place, with wrappers that call a durable version during a durable run."""

from __future__ import annotations

import functools
import inspect
from collections.abc import Awaitable, Callable
from typing import Any

from . import settings

_MARK = "_rekindle_original"

Function = Callable[..., Any]


def wrap(owner: object, attribute: str, durable: Function) -> None:
    """In a durable run, calls `durable(settings, original, ...)` in place of a function of `owner`."""
    original = getattr(owner, attribute)
    if hasattr(original, _MARK):
        return

    @functools.wraps(original)
    def wrapper(*args: Any, **kwargs: Any) -> Any:
        run = settings.active()
        return original(*args, **kwargs) if run is None else durable(run, original, *args, **kwargs)

    setattr(wrapper, _MARK, original)
    setattr(owner, attribute, wrapper)


def deferred(function: Function, *args: Any, **kwargs: Any) -> Callable[[], Awaitable[Any]]:
    """Returns the body of a step that calls a function or a coroutine function."""

    async def body() -> Any:
        result = function(*args, **kwargs)
        return await result if inspect.isawaitable(result) else result

    return body
