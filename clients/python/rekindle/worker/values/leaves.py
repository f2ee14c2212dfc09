"""Reduces numbers, text and bytes to the forms that `digests` hashes. Each function takes many values of one class, and may keep that list.
"""

from __future__ import annotations

from array import array
from collections.abc import Callable, Iterable
from datetime import date, datetime, time, timedelta
from functools import lru_cache
from hashlib import blake2b
from typing import Any
from zlib import crc32

from ...codecs import custom
from ...codecs.envelope import Part
from ...codecs.plain import TEXT_TYPES, lineage

Form = Callable[[list[Any]], list[object]]

TEXT = frozenset({str})

_MAX_SMALL_ITEMS = 64
_MAX_SMALL_CHARACTERS = 2048
_MAX_HASHED_BYTES = 1024
_SEPARATOR = "\0\x1e\0"
_MIN_REMEMBERED_TEXTS = 16
_MAX_REMEMBERED_TEXTS = 8192
_MAX_REMEMBERED_CHARACTERS = 1 << 20
_MAX_REMEMBERED_LISTS = 16

_recent_texts: dict[int, tuple[list[str], int]] = {}
"""Lists with their CRCs, by the id of the first text. The latest comes last."""


def are_small(items: Iterable[Any]) -> bool:
    """Whether they are JSON, and so short that writing them is faster than walking them."""
    pending, characters = [*items], 0
    for value in pending:
        cls = type(value)
        if cls is str:
            characters += len(value)
        elif cls is int and value.bit_length() <= 64:
            continue
        elif cls is dict or cls is list or cls is tuple:
            if len(pending) + len(value) > _MAX_SMALL_ITEMS or (cls is dict and not TEXT.issuperset(map(type, value))):
                return False
            pending += value.values() if cls is dict else value
        elif not (value is None or cls is bool or cls is float):
            return False
    return characters <= _MAX_SMALL_CHARACTERS


def checksum(data: Part) -> object:
    """A CRC is several times faster than a hash."""
    size = memoryview(data).nbytes
    return (size, crc32(data)) if size > _MAX_HASHED_BYTES else blake2b(data, digest_size=8).hexdigest()


def numbers(values: Iterable[int]) -> object:
    """The form of lengths, positions or flags."""
    return checksum(array("q", values if type(values) is list else list(values)).tobytes())


@lru_cache(maxsize=1024)
def form(cls: type) -> Form | None:
    """None for any other class."""
    if custom.find(cls):
        return None
    if cls in _FORMS:
        return _FORMS[cls]
    names, package = lineage(cls), cls.__module__.partition(".")[0]
    if not any(name.startswith(f"{package}.") for name in names & TEXT_TYPES):
        return None
    if "pathlib.PurePath" in names:
        return lambda values: _texts([value.as_posix() for value in values])
    return _decimals if "decimal.Decimal" in names else _printed


def _texts(values: list[str]) -> list[object]:
    if len(values) < _MIN_REMEMBERED_TEXTS:
        return ["str", numbers(map(len, values)), checksum("".join(values).encode(errors="surrogatepass"))]
    # A chat passes the same texts to each step, with a few more.
    known, crc = _recent_texts.pop(id(values[0]), ([], 0))
    if values[: len(known)] != known:
        known, crc = [], 0
    added = ""
    for start in range(len(known), len(values), _MAX_REMEMBERED_TEXTS):
        # A piece stays in the processor's cache.
        added = _SEPARATOR.join([*values[start : start + _MAX_REMEMBERED_TEXTS], ""])
        crc = crc32(added.encode(errors="surrogatepass"), crc)
    if len(values) <= _MAX_REMEMBERED_TEXTS and len(added) <= _MAX_REMEMBERED_CHARACTERS:
        _recent_texts[id(values[0])] = values, crc
    for oldest in list(_recent_texts)[:-_MAX_REMEMBERED_LISTS]:
        _recent_texts.pop(oldest, None)
    return ["str", len(values), crc]


def _integers(values: list[int]) -> list[object]:
    try:
        return ["int", numbers(values)]
    except OverflowError:
        return ["int", *_texts(list(map(hex, values)))]


def _printed(values: list[Any]) -> list[object]:
    return _texts(list(map(str, values)))


def _decimals(values: list[Any]) -> list[object]:
    from decimal import MAX_EMAX, MAX_PREC, MIN_EMIN, Context

    return _printed(list(map(Context(MAX_PREC, Emin=MIN_EMIN, Emax=MAX_EMAX, traps=[]).normalize, values)))


def _buffers(values: list[bytes]) -> list[object]:
    return ["bytes", numbers(map(len, values)), checksum(b"".join(values))]


_FORMS: dict[type, Form] = {
    type(None): lambda values: [len(values)],
    bool: lambda values: ["bool", numbers(values)],
    int: _integers,
    float: lambda values: ["float", checksum(array("d", values).tobytes())],
    str: _texts,
    bytes: _buffers,
    bytearray: _buffers,
    **dict.fromkeys((date, datetime, time, timedelta), _printed),
}

custom.on_register.append(form.cache_clear)
