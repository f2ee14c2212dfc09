"""Describes the fields of an attrs class in the terms of a dataclass."""

from __future__ import annotations

from dataclasses import MISSING
from enum import Enum
from functools import lru_cache
from importlib import import_module
from typing import Any, NamedTuple

_OTHER_ENCODINGS = (BaseException, Enum, bytes, dict, float, int, list, set, str, tuple)


class Field(NamedTuple):
    """Like `dataclasses.Field`."""

    name: str
    parameter: str
    """Its name in the constructor."""
    init: bool
    compare: bool
    repr: bool
    type: Any
    default: Any
    default_factory: Any
    is_default_computed: bool
    """It has a factory that takes the object, or a converter."""

    @property
    def is_required(self) -> bool:
        """Whether the constructor needs it."""
        return self.init and self.default is MISSING is self.default_factory


def fields(cls: Any) -> dict[str, Field] | None:
    """By name. None for any other class, and for one that is encoded as its built-in base is."""
    return _fields(cls) if hasattr(cls, "__attrs_attrs__") else None


@lru_cache(maxsize=1024)
def _fields(cls: Any) -> dict[str, Field] | None:
    declared = cls.__attrs_attrs__
    is_record = isinstance(cls, type) and not issubclass(cls, _OTHER_ENCODINGS)
    return {it.name: _field(it) for it in declared} if is_record else None


def _field(attribute: Any) -> Field:
    attr, default = import_module("attr"), attribute.default
    is_factory = isinstance(default, attr.Factory)
    return Field(
        name=attribute.name,
        parameter=getattr(attribute, "alias", None) or attribute.name.lstrip("_"),
        init=attribute.init,
        compare=attribute.eq,
        repr=attribute.repr is True,
        type=attribute.type or Any,
        default=MISSING if is_factory or default is attr.NOTHING else default,
        default_factory=default.factory if is_factory else MISSING,
        is_default_computed=(is_factory and default.takes_self) or (default is not attr.NOTHING and attribute.converter is not None),
    )
