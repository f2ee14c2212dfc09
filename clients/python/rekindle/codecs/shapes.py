"""Compares a JSON payload with the value that it was decoded to: which keys were ignored, and which fields defaulted. A replay uses that to
notice when an edited class reads the same payload differently.
"""

from __future__ import annotations

import dataclasses
import typing
from collections.abc import Iterator, Mapping
from functools import lru_cache
from typing import Any, NamedTuple, get_args, get_origin

from . import attrs_classes, custom
from .fields import aliases, model_fields
from .state import COLLECTIONS


class Shape(NamedTuple):
    """How a class has read an object with these keys."""

    name: str
    keys: tuple[str, ...]
    ignored: tuple[str, ...]
    defaulted: tuple[str, ...]
    has_generated: bool = False
    """Whether a factory has made one of those defaults."""


class _Field(NamedTuple):
    name: str
    keys: tuple[str, ...]
    classes: tuple[Any, ...]


def find(document: Any, value: Any, annotation: Any) -> set[Shape]:
    """Returns the shapes of all dataclasses, attrs classes, models, named tuples and typed dicts in a value."""
    shapes: set[Shape] = set()
    if type(document) in (dict, list) and (classes := _classes(annotation)):
        _visit(document, value, classes, shapes)
    return shapes


@lru_cache(maxsize=1024)
def declarations(cls: Any) -> dict[str, Any]:
    """The fields of a dataclass, an attrs class or a model by name, each with its `default` and `default_factory`."""
    if not _has_fields(cls):
        return {}
    declared = dataclasses.fields(cls) if dataclasses.is_dataclass(cls) else (attrs_classes.fields(cls) or {}).values()
    return dict(model_fields(cls)) or {field.name: field for field in declared}


def keys(cls: type) -> list[str]:
    """Those from which a class reads its fields."""
    return sorted(key for field in _fields(cls) or () for key in field.keys)


def generates(declaration: Any) -> bool:
    """Whether the default of a field may differ from one object to the next."""
    return getattr(declaration, "default_factory", None) not in (None, dataclasses.MISSING, dict, *COLLECTIONS)


def _visit(document: Any, value: Any, classes: tuple[Any, ...], shapes: set[Shape]) -> None:
    if document is value or type(document) not in (dict, list):
        return
    cls: Any = type(value)
    if cls is dict:
        typed = (it for it in classes if hasattr(it, "__required_keys__") and value.keys() <= it.__annotations__.keys())
        cls = next(typed, cls)
    if (fields := _fields(cls)) is None:
        if isinstance(value, Mapping) and type(document) is dict:
            document, value = document.values(), value.values()
        elif not isinstance(value, COLLECTIONS):
            return
        for item, decoded in zip(document, value, strict=False):
            _visit(item, decoded, classes, shapes)
    elif _is_root(cls):
        _visit(document, value.root, fields[0].classes, shapes)
    else:
        if type(document) is list:
            document = dict(zip((field.name for field in fields), document, strict=False))
        shape, nested = _read(cls, tuple(document))
        shapes.add(_without_migrated(shape, value) if shape.defaulted else shape)
        for key, field in nested:
            decoded = value.get(field.name) if type(value) is dict else getattr(value, field.name, None)
            is_generic = any(isinstance(it, typing.TypeVar) for it in field.classes)
            _visit(document[key], decoded, field.classes + classes * is_generic, shapes)


@lru_cache(maxsize=1024)
def _read(cls: Any, keys: tuple[str, ...]) -> tuple[Shape, list[tuple[str, _Field]]]:
    """Also returns the fields that may hold further objects, with their keys."""
    fields = _fields(cls) or ()
    sources = [(next((key for key in field.keys if key in keys), None), field) for field in fields]
    ignored = set(keys).difference(*(field.keys for field in fields))
    defaulted = tuple(field.name for key, field in sources if key is None)
    has_generated = any(generates(declarations(cls).get(name)) for name in defaulted)
    shape = Shape(cls.__name__, tuple(sorted(keys)), tuple(sorted(ignored)), defaulted, has_generated)
    return shape, [(key, field) for key, field in sources if key is not None and field.classes]


def _without_migrated(shape: Shape, value: Any) -> Shape:
    """A model's validator may have filled fields from other keys."""
    given = getattr(value, "__pydantic_fields_set__", ())
    defaulted = tuple(name for name in shape.defaulted if name not in given)
    are_all_read = len(shape.defaulted) - len(defaulted) >= len(shape.ignored)
    return shape._replace(defaulted=defaulted, ignored=() if are_all_read else shape.ignored)


@lru_cache(maxsize=1024)
def _is_root(cls: Any) -> bool:
    return bool(getattr(cls, "__pydantic_root_model__", False))


@lru_cache(maxsize=1024)
def _fields(cls: Any) -> tuple[_Field, ...] | None:
    if not _has_fields(cls):
        return None
    if declared := model_fields(cls):
        return tuple(_Field(name, (*aliases(it), name), _classes(it.annotation)) for name, it in declared.items())
    try:
        hints = typing.get_type_hints(cls)
    except NameError:
        # pydantic has resolved them in the scope of a function.
        hints = dict.fromkeys(cls.__annotations__, typing.AnyStr)
    names = getattr(cls, "_fields", None) or attrs_classes.fields(cls) or getattr(cls, "__dataclass_fields__", hints)
    names = [name for name in names if get_origin(hints.get(name)) is not typing.ClassVar]
    return tuple(_Field(name, (name,), _classes(hints.get(name))) for name in names)


def _has_fields(cls: Any) -> bool:
    marks = ("__pydantic_validator__", "__required_keys__", "_fields")
    return (dataclasses.is_dataclass(cls) or attrs_classes.fields(cls) is not None or any(hasattr(cls, mark) for mark in marks)) and not custom.find(cls)


def _classes(annotation: Any) -> tuple[Any, ...]:
    """The outermost classes with fields, and the type variables, in an annotation."""
    try:
        return _cached_classes(annotation)
    except TypeError:
        return tuple(_search(annotation, ()))


@lru_cache(maxsize=1024)
def _cached_classes(annotation: Any) -> tuple[Any, ...]:
    return tuple(_search(annotation, ()))


def _search(annotation: Any, enclosing: tuple[Any, ...]) -> Iterator[Any]:
    origin = get_origin(annotation) or annotation
    if isinstance(origin, typing.TypeVar | typing.ForwardRef) or (isinstance(origin, type) and _has_fields(origin)):
        yield origin
    elif origin not in enclosing:
        # A `NewType` or an alias, which may refer to itself.
        targets = [getattr(origin, name) for name in ("__supertype__", "__value__") if hasattr(origin, name)]
        for target in targets:
            yield from _search(target, (*enclosing, origin))
    for argument in get_args(annotation):
        yield from _search(argument, enclosing)
