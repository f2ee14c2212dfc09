"""Recovers the exact digits of JSON numbers that are decoded as `Decimal`, which the parser has rounded to floats."""

from __future__ import annotations

import json
from collections.abc import Callable, Mapping
from contextvars import ContextVar
from typing import Any

from .envelope import Body


class _NeedsDigits(Exception):
    """The value has to be parsed again."""


_digits: ContextVar[dict[int, tuple[float, str]] | None] = ContextVar("rekindle_digits", default=None)
"""The floats of the value that is being converted, by identity, with their text. Empty if there is no text."""


def convert(function: Callable[[Any, Any], Any], value: Any, annotation: Any, source: Body | None) -> Any:
    """Calls `function`, in which `as_written` works. `source` is parsed a second time only if that is used."""
    try:
        return function(value, annotation)
    except _NeedsDigits:
        digits: dict[int, tuple[float, str]] = {}

    def parse_float(text: str) -> float:
        number = float(text)
        digits[id(number)] = (number, text)
        return number

    token = _digits.set(digits)
    try:
        return function(value if source is None else json.loads(source, parse_float=parse_float), annotation)
    finally:
        _digits.reset(token)


def as_written(value: Any) -> str:
    """Like `str`, but a float has the digits of the JSON text."""
    if type(value) is not float:
        return str(value)
    if (digits := _digits.get()) is None:
        raise _NeedsDigits
    return digits[id(value)][1] if id(value) in digits else str(value)


class _Number(float):
    """pydantic turns a float into a `Decimal` through `str`."""

    text = ""
    is_read = False

    def __str__(self) -> str:
        self.is_read = True
        return self.text


def has_decimal(schema: Any) -> bool:
    """Whether a pydantic schema contains a `Decimal`."""
    if isinstance(schema, list | tuple):
        return any(map(has_decimal, schema))
    if not isinstance(schema, Mapping):
        return False
    kind = schema.get("type")
    return (isinstance(kind, str) and kind == "decimal") or any(map(has_decimal, schema.values()))


def validate(validator: Callable[[Any], Any], value: Any) -> Any:
    """Calls a pydantic validator so that its `Decimal`s get the written digits.

    Aliases, unions and user code decide where a number ends up, so only the validator can tell which ones those are.
    """
    numbers: dict[int, _Number] = {}

    def mark(number: float) -> float:
        if (text := as_written(number)) == str(number):
            return number
        marked = numbers[id(number)] = _Number(number)
        marked.text = text
        return marked

    def mark_if_read(number: float) -> float:
        marked = numbers.get(id(number))
        return marked if marked is not None and marked.is_read else number

    result = validator(_map_floats(mark, value))
    if all(number.is_read for number in numbers.values()):
        return result
    # A field of type `Any` has kept the subclass.
    return validator(_map_floats(mark_if_read, value))


def _map_floats(function: Callable[[float], float], value: Any) -> Any:
    if type(value) is float:
        return function(value)
    if type(value) is list:
        return [_map_floats(function, item) for item in value]
    if type(value) is dict:
        return {key: _map_floats(function, item) for key, item in value.items()}
    return value
