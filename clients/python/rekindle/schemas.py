"""Derives JSON schemas from payload annotations, as for an LLM's tools, and finds the annotations for a protocol's type names."""

from __future__ import annotations

import contextlib
import dataclasses
import inspect
import types
import typing
from collections import abc
from collections.abc import Mapping, Sequence
from datetime import date, datetime, time, timedelta
from enum import Enum
from typing import Any, get_args, get_origin

from .codecs import attrs_classes, custom
from .codecs.plain import TEXT_TYPES, lineage

Schema = dict[str, Any]

_SCALARS: list[tuple[type, Schema]] = [
    (bool, {"type": "boolean"}),
    (int, {"type": "integer"}),
    (float, {"type": "number"}),
    (str, {"type": "string"}),
    (bytes, {"type": "string"}),
    (datetime, {"type": "string", "format": "date-time"}),
    (date, {"type": "string", "format": "date"}),
    (time, {"type": "string", "format": "time"}),
    (timedelta, {"type": "number", "description": "Seconds."}),
    (type(None), {"type": "null"}),
]
_BUILT_IN: dict[str, type] = {
    **{cls.__name__: cls for cls in (bool, bytes, float, int, str, list, dict)},
    **{"boolean": bool, "double": float, "integer": int, "string": str},
}


def payload_type(names: Sequence[str], scope: Mapping[str, Any]) -> Any:
    """The annotation for a message's payload types: None without any, and `Any` for a name that `scope` lacks."""

    def resolve(text: str) -> Any:
        name = text.rpartition(":")[2].strip()
        found = scope.get(name)
        is_type = isinstance(found, type) or get_origin(found) is not None or hasattr(found, "__supertype__")
        return found if is_type else _BUILT_IN.get(name.lower(), Any)

    resolved = tuple(map(resolve, names))
    return None if not resolved else resolved[0] if len(resolved) == 1 else types.GenericAlias(tuple, resolved)


def json_schema(annotation: Any, outer: tuple[Any, ...] = (), *, is_complete: bool = False) -> Schema:
    """Describes the JSON that an annotation accepts, without references. A type inside itself accepts any value.

    With `is_complete`, the schema also admits each value that the decoder converts, such as a number for a `Decimal`.
    """
    if annotation is Any or any(annotation is it for it in outer):
        return {}
    origin, arguments = get_origin(annotation) or annotation, get_args(annotation)

    def inner(member: Any) -> Schema:
        return json_schema(type(None) if member is None else member, (*outer, annotation), is_complete=is_complete)

    if origin is typing.Annotated and any(
        type(it).__module__.startswith(("pydantic", "annotated_")) for it in arguments[1:]
    ):
        return {} if is_complete else _pydantic(annotation)
    if origin is typing.Annotated or getattr(origin, "_name", None) in ("Required", "NotRequired", "ReadOnly"):
        return inner(arguments[0])
    if origin is typing.Union or origin is types.UnionType:
        return {"anyOf": list(map(inner, arguments))}
    if origin is typing.Literal:
        return _choice(arguments)
    if hasattr(origin, "__supertype__"):
        return inner(origin.__supertype__)
    if not isinstance(origin, type):
        return {}
    if is_complete and _converts(origin):
        return {}
    if hasattr(origin, "__get_pydantic_core_schema__") or hasattr(origin, "__pydantic_validator__"):
        return _model_outline(origin) if is_complete else _pydantic(annotation)
    if issubclass(origin, Enum):
        return _choice(list(origin))
    if dataclasses.is_dataclass(origin) or hasattr(origin, "__required_keys__") or hasattr(origin, "_fields"):
        return _record(origin, inner)
    if attrs_classes.fields(origin) is not None:
        return _record(origin, inner)
    if scalar := next((schema for cls, schema in _SCALARS if issubclass(origin, cls)), None):
        return dict(scalar)
    if lineage(origin) & TEXT_TYPES:
        return {"type": "string"}
    if issubclass(origin, abc.Mapping):
        return {"type": "object", "additionalProperties": inner(arguments[1]) if len(arguments) == 2 else {}}
    if origin is tuple and arguments and arguments[-1] is not ...:
        count = len(arguments)
        return {"type": "array", "prefixItems": list(map(inner, arguments)), "minItems": count, "maxItems": count}
    if issubclass(origin, abc.Iterable):
        return {"type": "array", "items": inner(arguments[0]) if arguments else {}}
    return {}


def _converts(cls: type) -> bool:
    """Whether its decoder accepts other forms than the one that its schema shows."""
    if issubclass(cls, Enum):
        return next(base for base in cls.__mro__ if "_missing_" in vars(base)) is not Enum or custom.find(cls) is not None
    is_lenient = issubclass(cls, timedelta) or hasattr(cls, "_fields") or bool(lineage(cls) & TEXT_TYPES)
    return is_lenient or custom.find(cls) is not None


def _model_outline(cls: Any) -> Schema:
    """The required fields of a pydantic model. It converts their values, and a validator or an alias may supply them."""
    if "pydantic.BaseModel" not in lineage(cls) or cls.__pydantic_root_model__ or cls.__pydantic_custom_init__:
        return {}
    model = cls.__pydantic_core_schema__
    if model.get("type") != "model" or model["schema"].get("type") != "model-fields":
        return {}
    fields = cls.model_fields.items()
    return {"type": "object", "required": [name for name, it in fields if it.is_required() and not it.validation_alias]}


def _choice(members: Sequence[Any]) -> Schema:
    values = [member.value if isinstance(member, Enum) else member for member in members]
    return {"enum": values} if all(isinstance(value, str | int | float | None) for value in values) else {}


def _record(cls: Any, inner: abc.Callable[[Any], Schema]) -> Schema:
    try:
        hints = typing.get_type_hints(cls, include_extras=True)
    except (NameError, TypeError):
        return {"type": "object"}
    if dataclasses.is_dataclass(cls):
        fields = [field for field in dataclasses.fields(cls) if field.init]
        names = [field.name for field in fields]
        required = [field.name for field in fields if field.default is dataclasses.MISSING is field.default_factory]
    elif (declared := attrs_classes.fields(cls)) is not None:
        names, required = [name for name, it in declared.items() if it.init], [name for name, it in declared.items() if it.is_required]
    elif hasattr(cls, "_fields"):
        names, required = cls._fields, [name for name in cls._fields if name not in cls._field_defaults]
    else:
        is_optional = {name: getattr(get_origin(hint), "_name", None) == "NotRequired" for name, hint in hints.items()}
        names, required = (
            list(hints),
            [name for name in hints if name in cls.__required_keys__ and not is_optional[name]],
        )
    schema = {
        "type": "object",
        "properties": {name: inner(hints.get(name, Any)) for name in names},
        "required": required,
    }
    # Without a docstring, dataclasses and named tuples get their signature as one.
    text = cls.__doc__
    return (
        schema | {"description": inspect.cleandoc(text)} if text and not text.startswith(f"{cls.__name__}(") else schema
    )


def _pydantic(annotation: Any) -> Schema:
    from pydantic import TypeAdapter

    schema: Schema = {}
    # A type that has no JSON schema must still be deployable.
    with contextlib.suppress(Exception):
        schema = TypeAdapter(annotation).json_schema()
    definitions = schema.pop("$defs", {})

    def inline(node: Any, outer: tuple[str, ...]) -> Any:
        if isinstance(node, list):
            return [inline(item, outer) for item in node]
        if not isinstance(node, dict):
            return node
        # A discriminator's mapping refers to the definitions.
        is_union = "oneOf" in node
        own = {key: inline(item, outer) for key, item in node.items() if not (is_union and key == "discriminator")}
        if not isinstance(own.get("$ref"), str):
            return own
        name = own.pop("$ref").rpartition("/")[2]
        return own if name in outer else inline(definitions.get(name, {}), (*outer, name)) | own

    inlined: Schema = inline(schema, ())
    return inlined


def tool_schema(payload: Schema | None) -> Schema:
    """The schema of a tool's arguments, which must be an object. Any other payload becomes the argument `payload`."""
    if payload is None:
        return {"type": "object", "properties": {}}
    if "properties" in payload:
        return payload
    return {"type": "object", "properties": {"payload": payload}, "required": ["payload"]}


def tool_payload(payload: Schema | None, arguments: Mapping[str, Any]) -> Any:
    """The payload in the arguments of a `tool_schema`.

    Raises:
        ValueError: An argument is unknown, or the argument `payload` is missing.
    """
    # A decoder would ignore a misspelt field, and use the default of the one that was meant.
    schema = tool_schema(payload)
    if (unknown := arguments.keys() - schema["properties"].keys()) and not schema.get("additionalProperties"):
        known = ", ".join(f"`{name}`" for name in schema["properties"]) or "none"
        raise ValueError(f"there is no argument `{min(unknown)}`; the arguments are: {known}")
    if payload is None or "properties" in payload:
        return None if payload is None else dict(arguments)
    if "payload" not in arguments:
        raise ValueError("the argument `payload` is missing")
    return arguments["payload"]
