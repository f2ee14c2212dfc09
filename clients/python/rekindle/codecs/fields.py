"""Fits a recorded value to a class that has gained fields since: each gets its default, or the value is refused.

A record notes the fields that its value lacked from the start as `unset`. Those stay absent.
"""

from __future__ import annotations

import contextlib
import dataclasses
import inspect
from collections.abc import Callable, Collection, Sequence
from functools import lru_cache, partial
from typing import Any

from ..errors import PayloadError

# Two calls in a row may agree, although a later replay would not.
_UNSTABLE_CALLS = frozenset(
    {"now", "utcnow", "today", "time", "time_ns", "strftime", "choice", "randint", "randrange", "getpid", "gethostname"}
)


class ClassChanged(PayloadError):
    """A recorded value does not fit the present definition of its class."""


def absent(cls: type, attributes: Collection[str]) -> list[str]:
    """The fields of a class that are not among the attributes."""
    return [name for name in _declared(cls) if name not in attributes]


def complete(
    cls: Any, attributes: dict[str, Any], unset: Collection[str], arguments: Sequence[Any] = ()
) -> dict[str, Any]:
    """Adds the defaults of new fields. `arguments` may be those with which an ordinary class was called."""
    added = [name for name in _declared(cls) if name not in attributes and name not in unset]
    if not added:
        return attributes
    if not dataclasses.is_dataclass(cls) and not _model_fields(cls):
        return attributes | _constructed(cls, attributes, arguments, added)
    values = dict(attributes)
    for name in added:
        values |= _model_default(cls, name, values) if name in _model_fields(cls) else _dataclass_default(cls, name)
    # pydantic writes fields in the order of the attributes.
    return {name: values[name] for name in _declared(cls) if name in values} | values


def complete_model(cls: Any, state: Any, unset: Collection[str] | None) -> Any:
    """Like `complete`, for the state of a pydantic model. The records of version 0.3 and earlier have no `unset`."""
    if not isinstance(state, dict) or "__dict__" not in state:
        return state
    attributes, extra = state["__dict__"], state.get("__pydantic_extra__") or {}
    for name in absent(cls, attributes) if extra else ():
        if name in extra:
            attributes[name] = _validated(cls, name, extra.pop(name))
    if unset is None:
        # `model_construct` may have left them out.
        unset = [name for name, field in _model_fields(cls).items() if _is_required(field)]
    state["__dict__"] = complete(cls, attributes, unset)
    key = "__pydantic_private__" if hasattr(cls, "model_fields") else "__private_attribute_values__"
    for name, private in cls.__private_attributes__.items():
        state[key] = state.get(key) or {}
        if name not in state[key] and (private.default_factory or "Undefined" not in type(private.default).__name__):
            factory = private.default_factory
            state[key][name] = _stable(cls, name, factory, factory or private.get_default)
    return state


def complete_tuple(cls: Any, items: list[Any], names: Sequence[str] | None) -> list[Any]:
    """Like `complete`, for a named tuple. The records of version 0.3 and earlier have no `names`."""
    if names is None and len(items) > len(cls._fields):
        raise _refusal(cls, "has more fields than the class", "restore them")
    values = getattr(cls, "_field_defaults", {}) | dict(zip(names or cls._fields, items, strict=False))
    for name in cls._fields:
        if name not in values:
            raise _required(cls, name)
    return [values[name] for name in cls._fields]


@lru_cache(maxsize=1024)
def _declared(cls: Any) -> tuple[str, ...]:
    if dataclasses.is_dataclass(cls):
        return tuple(field.name for field in dataclasses.fields(cls))
    optional = (parameter.name for parameter in _parameters(cls) if parameter.default is not parameter.empty)
    return tuple(_model_fields(cls) or optional)


def _parameters(cls: Any) -> list[inspect.Parameter]:
    return list(inspect.signature(cls.__init__).parameters.values())[1:] if inspect.isfunction(cls.__init__) else []


def _model_fields(cls: Any) -> Any:
    holders = ("__pydantic_fields__", "model_fields", "__fields__")
    return next((getattr(cls, holder) for holder in holders if hasattr(cls, holder)), {})


def _is_required(field: Any) -> bool:
    return bool(field.is_required() if hasattr(field, "is_required") else field.required)


def _dataclass_default(cls: Any, name: str) -> dict[str, Any]:
    field = cls.__dataclass_fields__[name]
    if not field.init and name in _names_in(getattr(cls, "__post_init__", None)):
        raise _refusal(cls, f"lacks the field `{name}`, which `__post_init__` computes", "make it a property")
    if field.default is not dataclasses.MISSING:
        return {name: field.default}
    if field.default_factory is not dataclasses.MISSING:
        return {name: _stable(cls, name, field.default_factory, field.default_factory)}
    if field.init:
        raise _required(cls, name)
    return {}


def _model_default(cls: Any, name: str, values: dict[str, Any]) -> dict[str, Any]:
    field = _model_fields(cls)[name]
    if _is_required(field):
        raise _required(cls, name)
    make = field.default_factory or field.get_default
    if getattr(field, "default_factory_takes_validated_data", False):
        make = partial(make, values)
    default = _stable(cls, name, field.default_factory, make)
    is_validated = getattr(field, "validate_default", None)
    if is_validated is None:
        is_validated = getattr(cls, "model_config", {}).get("validate_default")
    return {name: _validated(cls, name, default) if is_validated else default}


def _validated(cls: Any, name: str, value: Any) -> Any:
    from pydantic import TypeAdapter

    return TypeAdapter(_model_fields(cls)[name].rebuild_annotation()).validate_python(value)


def _constructed(cls: Any, attributes: dict[str, Any], arguments: Sequence[Any], added: list[str]) -> dict[str, Any]:
    """Only the constructor of an ordinary class, such as an exception, knows what it stores for a new parameter."""
    parameters = _parameters(cls)
    keywords = {parameter.name: attributes[parameter.name] for parameter in parameters if parameter.name in attributes}
    required = (parameter.name for parameter in parameters if parameter.default is parameter.empty)
    keywords.update(zip([name for name in required if name not in keywords], arguments, strict=False))
    for construct in (partial(cls, **keywords), partial(cls, *arguments)):
        with contextlib.suppress(Exception):
            return {name: value for name, value in vars(construct()).items() if name in added}
    return {}


def _stable(cls: type, name: str, factory: object, make: Callable[[], Any]) -> Any:
    """Every replay computes the default again, and must get the same."""
    first, second = make(), make()
    if factory is None:
        return first
    if _UNSTABLE_CALLS.isdisjoint(_names_in(factory)) and (repr(first) == repr(second) or (first == second) is True):
        return first
    raise _refusal(cls, f"lacks the field `{name}`, whose default would differ in each replay", "use a constant default")


def _names_in(function: object) -> tuple[str, ...]:
    function = getattr(function, "func", function)
    return (getattr(function, "__name__", ""), *getattr(getattr(function, "__code__", None), "co_names", ()))


def _required(cls: type, name: str) -> ClassChanged:
    return _refusal(cls, f"lacks the field `{name}`", "give it a default")


def _refusal(cls: type, problem: str, remedy: str) -> ClassChanged:
    return ClassChanged(f"a recorded `{cls.__qualname__}` {problem}: {remedy}, or let the session keep its revision")
