"""Describes parametrised pydantic models such as `Page[list[Item]]`, which cannot be imported by name."""

from __future__ import annotations

import types
import typing
from functools import reduce
from operator import or_
from typing import Any, get_args, get_origin

from ..errors import PayloadError
from .references import name_of, resolve

_CONSTANTS: dict[str, Any] = {"None": None, "NoneType": type(None), "...": ..., "Any": Any}


def describe(model: type) -> Any:
    """Returns a name, or a list of an origin and its arguments.

    Raises:
        PayloadError: That does not lead back to `model`.
    """
    description = _describe(model)
    if not isinstance(description, str) and build(description) is not model:
        raise PayloadError(f"`{model.__name__}` cannot be imported by name: define a subclass of it at the top level")
    return description


def build(description: Any) -> Any:
    """The inverse of `describe`."""
    if isinstance(description, str):
        return _CONSTANTS[description] if description in _CONSTANTS else resolve(description)
    origin, *arguments = description
    members = tuple(arguments if origin == "typing:Literal" else map(build, arguments))
    if origin == "|":
        return reduce(or_, members)
    return resolve(origin)[members[0] if len(members) == 1 else members] if members else resolve(origin)


def _describe(annotation: Any) -> Any:
    for name, constant in _CONSTANTS.items():
        if annotation is constant:
            return name
    origin, arguments = get_origin(annotation), get_args(annotation)
    if origin is None and (generic := getattr(annotation, "__pydantic_generic_metadata__", None)):
        origin, arguments = generic["origin"], generic["args"]
    if origin is None:
        return name_of(annotation)
    if origin is typing.Literal:
        return ["typing:Literal", *arguments]
    if origin is types.UnionType:
        name = "|"
    elif origin is typing.Union:
        name = "typing:Union"
    else:
        # pydantic tells `typing.List[int]` from `list[int]`.
        alias = getattr(annotation, "_name", None) if annotation.__module__ == "typing" else None
        name = f"typing:{alias}" if alias else name_of(origin)
    return [name, *map(_describe, arguments)]
