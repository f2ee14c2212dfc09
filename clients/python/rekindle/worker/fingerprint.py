"""A step's arguments in the form in which the copies of a replicated role compare them."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from functools import partial
from hashlib import blake2b
from typing import Any

from ..codecs import exact
from ..errors import PayloadError

_SHOWN_CHARACTERS = 60
_LITERALS = (bool, int, float, str, bytes, type(None))


def fingerprint(function: Callable[..., Any], arguments: tuple[Any, ...], keywords: Mapping[str, Any]) -> bytes:
    """Returns text that differs if an argument differs, and that a person can read in the report of a difference."""
    if isinstance(function, partial):
        arguments, keywords = (*function.args, *arguments), {**function.keywords, **keywords}
    parts = [*map(_describe, arguments), *(f"{name}={_describe(value)}" for name, value in keywords.items())]
    return f"({', '.join(parts)})".encode(errors="backslashreplace")


def _describe(value: Any) -> str:
    if type(value) in _LITERALS and _is_short(value):
        return repr(value)
    name = type(value).__qualname__
    try:
        parts = exact.encode(value)[1]
    except PayloadError:
        # Connections, locks and the like differ between processes.
        return f"<{name}>"
    digest = blake2b(digest_size=12)
    for part in parts:
        digest.update(part)
    return f"<{name} {digest.hexdigest()}>"


def _is_short(value: Any) -> bool:
    if isinstance(value, str | bytes):
        return len(value) <= _SHOWN_CHARACTERS
    return not isinstance(value, int) or value.bit_length() <= 128
