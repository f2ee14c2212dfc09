"""Keeps the values that default factories give a decoded payload, such as an id or a time, for the role's replays."""

from __future__ import annotations

import base64
import contextlib
import dataclasses
import zlib
from collections import deque
from collections.abc import Collection, Iterator
from itertools import count, takewhile
from typing import TYPE_CHECKING, Any

from ...codecs import exact, shapes
from ...codecs.shapes import Shape
from ...errors import PayloadError

if TYPE_CHECKING:
    from .run import RoleRun

_MEMO_BYTES = 4096
_MAX_BYTES = 32 << 10
"""For one payload."""


def keep(run: RoleRun, key: str, value: Any, found: Collection[Shape], lasting: bool) -> bool:
    """Gives the value its recorded defaults, and records the others. Returns whether they all fit into memos.

    Raises:
        PayloadError: A recorded one no longer decodes.
    """
    memos = [str(it) for it in takewhile(bool, (run.memos.get(f"{key}/{number}") for number in count()))]
    recorded = {path: item for memo in memos for path, item in _unpack(memo)}
    defaulted = {(shape.name, name) for shape in found if shape.has_generated for name in shape.defaulted}
    new = []
    for path, owner, name in _generated(value, "", defaulted, set()):
        if path in recorded:
            object.__setattr__(owner, name, recorded[path])
        else:
            new.append((path, getattr(owner, name)))
    size = sum(map(len, memos))
    for number, memo in enumerate(_pack(new), len(memos)):
        size += len(memo)
        if size > _MAX_BYTES or len(memo) > _MEMO_BYTES:
            return False
        run.memos.put(f"{key}/{number}", memo, lasting)
    return True


def _generated(
    value: Any, path: str, defaulted: Collection[tuple[str, str]] | None, seen: set[int]
) -> Iterator[tuple[str, Any, str]]:
    """Yields the path, owner and name of each such field. `defaulted` is None inside an object that a factory has made."""
    if id(value) in seen:
        return
    seen.add(id(value))
    if isinstance(value, dict | list | tuple | deque):
        for at, item in enumerate(value.values() if isinstance(value, dict) else value):
            yield from _generated(item, f"{path}.{at}", defaulted, seen)
        return
    cls: type = type(value)
    for name, field in shapes.declarations(cls).items():
        item = getattr(value, name, dataclasses.MISSING)
        is_default = shapes.generates(field) if defaulted is None else (cls.__name__, name) in defaulted
        if item is field.default or item is dataclasses.MISSING:
            continue
        if is_default and _is_immutable(item):
            yield f"{path}.{name}", value, name
        else:
            yield from _generated(item, f"{path}.{name}", None if is_default else defaulted, seen)


def _is_immutable(value: object) -> bool:
    """Anything else may belong to the process, and must not be replaced with a copy."""
    hashing: object = type(value).__hash__
    return hashing is not None and hashing is not object.__hash__


def _pack(entries: list[tuple[str, Any]]) -> Iterator[str]:
    """Halves the entries until they fit into memos. Leaves out those that cannot be encoded, and secrets, which may be rotated."""
    if not entries:
        return
    memo = ""
    with contextlib.suppress(PayloadError):
        _, body = exact.unmasked(entries, exact.encode(tuple(entries), stores_secrets=False))
        memo = base64.b64encode(zlib.compress(body)).decode()
    if len(entries) > 1 and not 0 < len(memo) <= _MEMO_BYTES:
        yield from _pack(entries[: len(entries) // 2])
        yield from _pack(entries[len(entries) // 2 :])
    elif memo:
        yield memo


def _unpack(memo: str) -> list[tuple[str, Any]]:
    return list(exact.decode(exact.EXACT, zlib.decompress(base64.b64decode(memo))))
