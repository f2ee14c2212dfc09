"""Derives the expected columns of a CSV file from the type annotation of a row, such as a dataclass or a pydantic model."""

from __future__ import annotations

import dataclasses
import types
import typing
from collections.abc import Mapping
from typing import Any, NamedTuple, get_args, get_origin


class Column(NamedTuple):
    """A field of a row."""

    name: str
    types: tuple[Any, ...]
    """The members of its union, including `NoneType`."""
    is_required: bool


def of(row: Any) -> list[Column] | None:
    """The fields of a dataclass, pydantic model, `TypedDict` or named tuple. None for any other annotation."""
    if fields := getattr(row, "__pydantic_fields__", None) or getattr(row, "model_fields", None):
        named = {_alias(field) or name: field for name, field in fields.items()}
        return [Column(name, members(field.annotation), field.is_required()) for name, field in named.items()]
    if dataclasses.is_dataclass(row):
        given = (field for field in dataclasses.fields(row) if field.init)
        required = {field.name: field.default is field.default_factory is dataclasses.MISSING for field in given}
    elif hasattr(row, "__required_keys__"):
        required = {
            name: name in row.__required_keys__ and "NotRequired[" not in str(hint)
            for name, hint in row.__annotations__.items()
        }
    elif hasattr(row, "_field_defaults"):
        required = {name: name not in row._field_defaults for name in row._fields}
    else:
        return None
    hints = typing.get_type_hints(row)
    return [Column(name, members(hints.get(name, str)), is_required) for name, is_required in required.items()]


def value_types(row: Any) -> tuple[Any, ...]:
    """The types of all cells, for an annotation such as `dict[str, float]`."""
    return members(get_args(row)[1]) if get_origin(row) in (dict, Mapping) and get_args(row) else (str,)


def members(annotation: Any) -> tuple[Any, ...]:
    """The types that an annotation allows."""
    origin, arguments = get_origin(annotation), get_args(annotation)
    if origin in (typing.Union, types.UnionType):
        return tuple(member for argument in arguments for member in members(argument))
    if origin is typing.Annotated:
        return members(arguments[0])
    if hasattr(annotation, "__supertype__"):
        return members(annotation.__supertype__)
    return (str if annotation is Any else annotation,)


def _alias(field: Any) -> str | None:
    return field.validation_alias if isinstance(field.validation_alias, str) else None
