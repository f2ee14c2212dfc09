"""Fits a recorded value to a class that has gained fields since: each gets its default, or the value is refused.

A record notes the fields that its value lacked from the start as `unset`. Those stay absent. With a leading `+`, that
note also lists the attributes that never were fields.

A new optional parameter of the constructor of an exception, or of a subclass of a built-in type, gives the attribute of
that name what the constructor stores. Validators run again only to rename a field.

A key that the first decoding ignored does not count as lost. A role records several hundred different sets of ignored
keys and refused payloads; beyond that, a warning names the payload that is no longer checked.
"""

from __future__ import annotations

import contextlib
import dataclasses
import inspect
from collections.abc import Callable, Collection, Sequence
from contextvars import ContextVar
from functools import cached_property, lru_cache, partial
from typing import Any
from zlib import crc32

from ..errors import PayloadError
from . import attrs_classes

# Two calls in a row may agree, although a later replay would not.
_UNSTABLE_CALLS = frozenset(
    {"now", "utcnow", "today", "time", "time_ns", "strftime", "choice", "randint", "randrange", "getpid", "gethostname"}
)

LOSS_PREFIX = "lost/"

accepted_losses: ContextVar[Collection[str]] = ContextVar("rekindle_accepted_losses", default=())
"""Has the key of each `FieldLost` that an operator has accepted for the running role."""


class ClassChanged(PayloadError):
    """A recorded value does not fit the present definition of its class."""


class FieldLost(ClassChanged):
    """A recorded field has no place in its class, and a new one would take its default. That is how a rename looks."""

    def __init__(self, class_name: str, lost: Sequence[str], added: Sequence[str]) -> None:
        super().__init__(
            f"a recorded `{class_name}` would lose its field `{'`, `'.join(lost)}`, and `{'`, `'.join(added)}` would take "
            "its default: if that is a rename, keep the old field, or give the new one pydantic's "
            f'`Field(DEFAULT, validation_alias=AliasChoices("{added[0]}", "{lost[0]}"))`; '
            "otherwise move each session with `rekindle session resume --accept-changes`"
        )
        self.key = f"{LOSS_PREFIX}{crc32(ascii((class_name, sorted(lost), sorted(added))).encode()):x}"


def aliases(field: Any) -> list[str]:
    """The keys besides its name from which pydantic reads a field."""
    alias = getattr(field, "validation_alias", None) or getattr(field, "alias", None)
    return [getattr(choice, "path", [choice])[0] for choice in getattr(alias, "choices", [alias]) if choice]


def undeclared(cls: Any, attributes: Collection[str]) -> list[str]:
    """The notes for the attributes of a dataclass or an attrs class that are not among its fields."""
    declared = cls.__dataclass_fields__ if dataclasses.is_dataclass(cls) else _declared(cls)
    return [f"+{name}" for name in attributes if name not in declared]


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
    lost = [name for name in attributes if f"+{name}" not in unset and _was_field(cls, name)]
    if not dataclasses.is_dataclass(cls) and not model_fields(cls) and attrs_classes.fields(cls) is None:
        constructed = _constructed(cls, attributes, arguments, added)
        kept = [repr(value) for value in constructed.values()]
        _refuse_loss(cls, [name for name in lost if repr(attributes[name]) not in kept], list(constructed))
        return attributes | constructed
    values = dict(attributes)
    if lost and model_fields(cls):
        values = _migrated(cls, values, lost, added)
        lost = [name for name in lost if name in values]
        added = [name for name in added if name not in values]
    for name in added:
        values |= _model_default(cls, name, values) if name in model_fields(cls) else _dataclass_default(cls, name)
    _refuse_loss(cls, lost, [name for name in added if name in values])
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
        unset = [name for name, field in model_fields(cls).items() if _is_required(field)]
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
    if names is not None and tuple(names) != cls._fields:
        _refuse_loss(cls, [it for it in names if it not in cls._fields], [it for it in cls._fields if it not in names])
    return [values[name] for name in cls._fields]


def _refuse_loss(cls: type, lost: list[str], added: list[str]) -> None:
    if lost and added and (loss := FieldLost(cls.__name__, lost, added)).key not in accepted_losses.get():
        raise loss


def _was_field(cls: Any, name: str) -> bool:
    """Whether a recorded attribute is neither a field of the class, nor something else that the class still sets."""
    if name in _declared(cls) or name.startswith("__") or isinstance(getattr(cls, name, None), cached_property):
        return False
    methods = (vars(base).get(method) for base in cls.__mro__ for method in ("__init__", "__post_init__", "__attrs_post_init__"))
    codes = [method.__code__ for method in methods if inspect.isfunction(method)]
    return not any(name in (*code.co_names, *code.co_consts) for code in codes)


def _migrated(cls: Any, values: dict[str, Any], lost: list[str], added: list[str]) -> dict[str, Any]:
    """Moves recorded values to the fields that a model's aliases and validators give them."""
    for name in added:
        if source := next((alias for alias in aliases(model_fields(cls)[name]) if alias in lost and alias in values), None):
            values[name] = _validated(cls, name, values.pop(source))
    lost = [name for name in lost if name in values]
    with contextlib.suppress(Exception):
        if lost and cls.__pydantic_decorators__.model_validators:
            model = cls.model_validate(dict(values))
            filled = {name: getattr(model, name) for name in added if name in model.model_fields_set - set(values)}
            return {name: it for name, it in values.items() if name not in lost or len(filled) < len(lost)} | filled
    return values


@lru_cache(maxsize=1024)
def _declared(cls: Any) -> tuple[str, ...]:
    if dataclasses.is_dataclass(cls):
        return tuple(field.name for field in dataclasses.fields(cls))
    if (declared := attrs_classes.fields(cls)) is not None:
        return tuple(declared)
    optional = (parameter.name for parameter in _parameters(cls) if parameter.default is not parameter.empty)
    return tuple(model_fields(cls) or optional)


def _parameters(cls: Any) -> list[inspect.Parameter]:
    return list(inspect.signature(cls.__init__).parameters.values())[1:] if inspect.isfunction(cls.__init__) else []


def model_fields(cls: Any) -> Any:
    """The fields of a pydantic model or dataclass by name. Other classes have none."""
    holders = ("__pydantic_fields__", "model_fields", "__fields__")
    return next((getattr(cls, holder) for holder in holders if hasattr(cls, holder)), {})


def _is_required(field: Any) -> bool:
    return bool(field.is_required() if hasattr(field, "is_required") else field.required)


def _dataclass_default(cls: Any, name: str) -> dict[str, Any]:
    field, hook = (cls.__dataclass_fields__[name], "__post_init__") if dataclasses.is_dataclass(cls) else (_attrs_field(cls, name), "__attrs_post_init__")
    if not field.init and name in _names_in(getattr(cls, hook, None)):
        raise _refusal(cls, f"lacks the field `{name}`, which `{hook}` computes", "make it a property")
    if field.default is not dataclasses.MISSING:
        return {name: field.default}
    if field.default_factory is not dataclasses.MISSING:
        return {name: _stable(cls, name, field.default_factory, field.default_factory)}
    if field.init:
        raise _required(cls, name)
    return {}


def _attrs_field(cls: Any, name: str) -> attrs_classes.Field:
    field = (attrs_classes.fields(cls) or {})[name]
    if field.is_default_computed:
        raise _refusal(cls, f"lacks the field `{name}`, whose default only the constructor can compute", "use a constant default without a converter")
    return field


def _model_default(cls: Any, name: str, values: dict[str, Any]) -> dict[str, Any]:
    field = model_fields(cls)[name]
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

    return TypeAdapter(model_fields(cls)[name].rebuild_annotation()).validate_python(value)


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
    return _refusal(cls, f"lacks the field `{name}`", "give it a default, which running sessions then use")


def _refusal(cls: type, problem: str, remedy: str) -> ClassChanged:
    return ClassChanged(f"a recorded `{cls.__qualname__}` {problem}: {remedy}, or keep the old code running for this session")
