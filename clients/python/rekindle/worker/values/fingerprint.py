"""Describes a step's arguments as text, which is compared between copies of a role and across a rollback."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from functools import partial
from hashlib import blake2b
from types import FunctionType
from typing import Any

from ...codecs import exact
from ...errors import PayloadError
from .residents import closure

_SHOWN_CHARACTERS = 60


def fingerprint(function: Callable[..., Any], arguments: tuple[Any, ...], keywords: Mapping[str, Any]) -> bytes:
    """Returns text that differs if an argument differs, and that a person can read in the report of a difference."""
    if isinstance(function, partial):
        arguments, keywords = (*function.args, *arguments), {**function.keywords, **keywords}
    parts = [*map(_describe, arguments)]
    for name, value in keywords.items():
        parts.append(f"{name}={_describe(value)}")
    return f"({', '.join(parts)})".encode(errors="backslashreplace")


def captured(function: Callable[..., Any]) -> list[Any]:
    """Returns the variables and defaults through which a lambda or nested function gets its arguments."""
    while isinstance(function, partial):
        function = function.func
    if not isinstance(function, FunctionType) or "<" not in function.__qualname__:
        return []
    return [*(function.__defaults__ or ()), *(function.__kwdefaults__ or {}).values(), *(value for _, value in closure(function))]


def _describe(value: Any) -> str:
    cls = type(value)
    if (cls is str or cls is bytes) and len(value) <= _SHOWN_CHARACTERS:
        return repr(value)
    if value is None or cls is bool or cls is float or (cls is int and value.bit_length() <= 128):
        return repr(value)
    name = cls.__qualname__
    try:
        parts = exact.encode(value, notes=False)[1]
    except PayloadError:
        # Connections, locks and the like differ between processes.
        return f"<{name}>"
    digest = blake2b(digest_size=12)
    for part in parts:
        digest.update(part)
    return f"<{name} {digest.hexdigest()}>"
