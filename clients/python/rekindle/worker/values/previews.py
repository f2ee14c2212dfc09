"""Builds short descriptions of a step's arguments, result and error, for the session's timeline.

The time taken is bounded by the length of the text. No `__repr__` of the app or its libraries is called: one may be
slow, run a query, or print a credential.
"""

from __future__ import annotations

import dataclasses
import sys
from collections import deque
from collections.abc import Callable, Iterable, Mapping, Sequence
from datetime import date, time, timedelta
from enum import Enum
from functools import lru_cache, partial
from itertools import repeat
from json.encoder import encode_basestring as quote
from typing import Any

from ...masking import masked

_CHARACTERS = 600
_TEXT_CHARACTERS = 200
# More than the agent shows of a result.
_JSON_BYTES = 1100
_DEPTH = 6
_BRACKETS = ((deque, "[]"), (tuple, "()"), (set, "{}"), (frozenset, "{}"))
_PRINTED_MODULES = frozenset(("uuid", "decimal", "fractions", "pathlib", "ipaddress"))


class Described:
    """A step whose function is a method of such an object supplies its own previews."""

    # Public attributes would count in the comparison of calls after a rollback.
    _start_preview = ""
    _end_preview = ""
    _failure: tuple[BaseException, BaseException] | None = None
    """The exception that the attempt raised for the journal, and the one that it stands for."""


def failure(function: Callable[..., Any], error: BaseException, is_last_use: bool = True) -> BaseException:
    """The exception of an attempt as logs, hooks, spans and the timeline show it."""
    if isinstance(owner := getattr(function, "__self__", None), Described) and owner._failure:
        raised, shown = owner._failure
        if is_last_use:
            owner._failure = None
        return shown if raised is error else error
    return error


def outcome(function: Callable[..., Any], result: Any, json: Sequence[Any] | None) -> str:
    """Describes the result of a step. Empty if the agent can do that from the parts of its `json`."""
    if isinstance(owner := getattr(function, "__self__", None), Described) and owner._end_preview:
        return masked(owner._end_preview)
    if json is None:
        return masked(value(result))
    text = str(json[0][:_JSON_BYTES], "utf-8", "ignore") if json else ""
    return "" if (hidden := masked(text)) == text else hidden


def arguments(function: Callable[..., Any], positional: tuple[Any, ...], keywords: Mapping[str, Any], are_small: bool = False) -> str:
    """Describes the arguments of a call, such as `"ada", amount=5`. With `are_small`, the positional ones are short JSON."""
    if isinstance(owner := getattr(function, "__self__", None), Described):
        return owner._start_preview
    if isinstance(function, partial):
        positional, keywords = (*function.args, *positional), {**function.keywords, **keywords}
    elif are_small and not keywords and (text := _from_repr(positional)):
        return text
    if not keywords:
        return _render(positional, None)
    return _render((*positional, *keywords.values()), [""] * len(positional) + [f"{name}=" for name in keywords])


def value(result: Any) -> str:
    """Describes one value."""
    return _render((result,), None)


def _from_repr(items: tuple[Any, ...]) -> str:
    """Returns the text of `_render`, or none if that would escape or omit anything, or show a tuple of one."""
    text = repr(items[0]) if len(items) == 1 else repr([*items])[1:-1]
    if len(text) > _TEXT_CHARACTERS or '"' in text or "\\" in text or ",)" in text:
        return ""
    is_shallow = len(text) <= 2 * _DEPTH or text.count("[") + text.count("{") + text.count("(") <= _DEPTH
    return text.replace("'", '"') if is_shallow else ""


def _render(items: Iterable[Any], prefixes: Iterable[str] | None) -> str:
    try:
        text = _join(items, prefixes, _CHARACTERS, 0)
    except Exception as error:
        # For example, a thread has changed a container meanwhile.
        text = f"<no preview: {type(error).__name__}>"
    text = text if len(text) <= _CHARACTERS else text[: _CHARACTERS - 1] + "…"
    # The agent rejects a frame with a lone surrogate.
    return text if text.isascii() else text.encode(errors="backslashreplace").decode()


def _join(items: Iterable[Any], prefixes: Iterable[str] | None, room: int, depth: int) -> str:
    parts: list[str] = []
    prefix = None if prefixes is None else iter(prefixes)
    for item in items:
        if room <= 0 or depth > _DEPTH:
            parts.append("…")
            break
        text = _describe(item, room, depth + 1)
        if prefix is not None:
            text = next(prefix) + text
        parts.append(text)
        room -= len(text) + 2
    return ", ".join(parts)


def _mapping(item: dict[Any, Any], room: int, depth: int) -> str:
    parts: list[str] = []
    for key, member in dict.items(item):
        if room <= 0 or depth > _DEPTH:
            parts.append("…")
            break
        name = quote(key) if type(key) is str and len(key) <= _TEXT_CHARACTERS else _describe(key, room, depth + 1)
        text = f"{name}: {_describe(member, room, depth + 1)}"
        parts.append(text)
        room -= len(text) + 2
    return f"{{{', '.join(parts)}}}"


def _describe(item: Any, room: int, depth: int) -> str:
    cls = type(item)
    if cls is str:
        return quote(item) if len(item) <= _TEXT_CHARACTERS else quote(item[:_TEXT_CHARACTERS] + "…")
    if cls is dict:
        return _mapping(item, room, depth)
    if cls is list:
        return f"[{_join(item, None, room, depth)}]"
    if (cls is int and item.bit_length() <= 256) or item is None or cls is bool or cls is float:
        return repr(item)
    return _object(item, room, depth)


def _object(item: Any, room: int, depth: int) -> str:
    cls: Any = type(item)
    if issubclass(cls, dict):
        return _mapping(item, room, depth)
    for base, brackets in _BRACKETS:
        if cls is base:
            return f"{brackets[0]}{_join(item, None, room, depth)}{brackets[1]}"
    if cls in (bytes, bytearray):
        return repr(bytes(item)) if len(item) <= 32 else f"<{len(item)} bytes>"
    if (names := _fields(cls)) is not None:
        members = _join(map(getattr, repeat(item), names), map("{}=".format, names), room, depth)
        return f"{cls.__name__}({members})"
    if issubclass(cls, Enum):
        return f"{cls.__name__}.{item.name}"
    module = cls.__module__.partition(".")[0]
    if module in _PRINTED_MODULES or issubclass(cls, date | time | timedelta):
        return str(item)
    if module == "numpy" and issubclass(cls, sys.modules["numpy"].number | sys.modules["numpy"].bool_):
        return str(item)
    if module in ("numpy", "torch", "pandas") and hasattr(cls, "shape"):
        return f"<{cls.__name__} of shape {tuple(item.shape)}>"
    return f"<{cls.__name__}>"


@lru_cache(maxsize=1024)
def _fields(cls: Any) -> Iterable[str] | None:
    """The fields that the generated `__repr__` of a record would show. A class with its own may be hiding some."""
    if (fields := getattr(cls, "__pydantic_fields__", None)) and cls.__repr__.__module__.startswith("pydantic"):
        return [name for name, field in fields.items() if field.repr]
    if dataclasses.is_dataclass(cls) and hasattr(cls.__repr__, "__wrapped__"):
        return [field.name for field in dataclasses.fields(cls) if field.repr]
    # An attrs class shows none, because generated API clients are such classes, and have their token in a field.
    return getattr(cls, "_fields", None) if issubclass(cls, tuple) else None
