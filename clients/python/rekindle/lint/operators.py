"""Evaluates operators and built-in functions on the values that the lint knows. None of the app's functions is ever called."""

from __future__ import annotations

import ast
import operator
from collections.abc import Callable, Sequence
from enum import Enum, EnumMeta
from functools import partial
from typing import Any, cast

from .values import (
    CONTEXT,
    NONE,
    UNKNOWN,
    Call,
    Instance,
    Items,
    Known,
    Many,
    Prefixed,
    Received,
    Table,
    Value,
    lift,
    members,
    object_of,
    sequence,
    text_of,
)

_MAX_TEXT_CHARS = 300
_OPERATORS: dict[type, Callable[..., Any]] = {
    ast.Add: operator.add,
    ast.Sub: operator.sub,
    ast.Mult: operator.mul,
    ast.FloorDiv: operator.floordiv,
    ast.Mod: operator.mod,
    ast.USub: operator.neg,
    ast.Lt: operator.lt,
    ast.LtE: operator.le,
    ast.Gt: operator.gt,
    ast.GtE: operator.ge,
}
TEXT_METHODS = frozenset({"startswith", "endswith", "lower", "upper", "format", "removeprefix", "removesuffix"})


def fold(function: Callable[..., Any], values: Sequence[Value]) -> Value:
    """Applies a pure function, if all arguments are known."""
    if not all(isinstance(value, Known) and value.is_plain for value in values):
        return UNKNOWN
    try:
        result = function(*map(object_of, values))
    except (ArithmeticError, AttributeError, LookupError, TypeError, ValueError):
        return UNKNOWN
    if isinstance(result, str) and len(result) > _MAX_TEXT_CHARS:
        return UNKNOWN
    return Known(result, is_computed=not isinstance(result, bool))


def apply(op: ast.AST, values: Sequence[Value]) -> Value:
    """An arithmetic operator, or an ordering."""
    if isinstance(op, ast.Add) and (isinstance(values[0], Prefixed) or text_of(values[0]) is not None):
        return concatenate(values)
    is_repetition = isinstance(op, ast.Mult) and any(text_of(value) is not None for value in values)
    return fold(_OPERATORS[type(op)], values) if type(op) in _OPERATORS and not is_repetition else UNKNOWN


def concatenate(values: Sequence[Value]) -> Value:
    """Joins strings, as far as they are known."""
    text = ""
    for value in values:
        if (part := text_of(value)) is None or len(text) > _MAX_TEXT_CHARS:
            text += value.prefix if isinstance(value, Prefixed) else ""
            return Prefixed(text) if text else UNKNOWN
        text += part
    return Known(text, is_computed=True)


def equal(left: Value, right: Value) -> bool | None:
    """The result of `==`, if it is known."""
    if isinstance(left, Known) and isinstance(right, Known) and left.is_plain and right.is_plain:
        return bool(left.value == right.value)
    if NONE in (left, right):
        other = right if left == NONE else left
        return False if other is CONTEXT or isinstance(other, Known | Received | Items | Table | Instance) else None
    return None


def compare(op: ast.cmpop, left: Value, right: Value) -> Value:
    """One comparison."""
    if isinstance(op, ast.Eq | ast.NotEq):
        result = equal(left, right)
    elif isinstance(op, ast.Is | ast.IsNot):
        result = equal(left, right)
        if result and type(object_of(left)) is not type(object_of(right)):
            result = False
    elif isinstance(op, ast.In | ast.NotIn):
        results = [equal(left, member) for member in members(right)] if isinstance(right, Items | Table) else [None]
        result = True if True in results else None if None in results else False
    else:
        return apply(op, [left, right])
    return UNKNOWN if result is None else Known(result != isinstance(op, ast.NotEq | ast.IsNot | ast.NotIn))


def look_up(table: Table, key: Value) -> tuple[list[Value], bool]:
    """The values that a key may have, and whether it may be missing."""
    results = [equal(key, candidate) for candidate in table.keys]
    values = [value for value, result in zip(table.values, results, strict=True) if result is not False]
    if len(values) > 1 and not any(it.can_talk() or callable(object_of(it)) for it in values):
        values = [UNKNOWN]
    return values, True not in results


def built_in(call: Call, limit: int) -> Value | None:
    """The result of a function of the standard library, or None if the lint does not model it."""
    function, arguments = object_of(call.function), call.arguments
    if not arguments or not call.is_complete:
        return None
    first = arguments[0]
    items = sequence(first, limit)
    if function is partial:
        return Call(first, arguments[1:], call.keywords)
    if function is cast:
        return arguments[-1]
    if function is enumerate:
        start = object_of(call.argument(1, "start", Known(0)))
        if items is not None and type(start) is int:
            return Items(tuple(Items((Known(index), item)) for index, item in enumerate(items, start)))
        return Many(tuple(Items((UNKNOWN, member)) for member in members(first)))
    if function is zip:
        return _zip(arguments, limit)
    if function is len and items is not None:
        return Known(len(items))
    if (function is list or function is tuple) and items is not None:
        return Items(items, function)
    if any(function is it for it in (list, tuple, sorted, reversed)):
        return Many(members(first))
    if any(function is it for it in (range, str, int, bool, min, max, abs)) and not call.keywords:
        return fold(function, arguments)
    if type(function) is EnumMeta and isinstance(first, Known):
        variants: list[Enum] = list(function)
        return next((Known(it, choices=first.choices) for it in variants if equal(lift(it.value), first)), None)
    return None


def _zip(arguments: Sequence[Value], limit: int) -> Value:
    columns = [items for argument in arguments if (items := sequence(argument, limit)) is not None]
    if len(columns) == len(arguments):
        return Items(tuple(map(Items, zip(*columns, strict=False))))
    rows: list[tuple[Value, ...]] = [()]
    for argument in arguments:
        options = members(argument) if argument.has_message() or argument.can_talk() else (UNKNOWN,)
        rows = [(*row, option) for row in rows for option in options]
    return Many(tuple(map(Items, rows)))
