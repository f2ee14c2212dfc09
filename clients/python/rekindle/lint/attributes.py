"""Evaluates attribute reads in the role code that `rekindle check` analyzes, without running a property or another descriptor."""

from __future__ import annotations

import inspect
from enum import Enum
from types import FunctionType, ModuleType
from typing import Any

from ..errors import PayloadError
from ..message import member_index
from .findings import Finding, Place
from .frames import Frame
from .operators import TEXT_METHODS
from .paths import Path
from .values import (
    CONTEXT,
    NONE,
    TASK_GROUP,
    UNKNOWN,
    Call,
    Instance,
    Known,
    Method,
    Opaque,
    Pending,
    Received,
    Super,
    Table,
    Value,
    lift,
    object_of,
    text_of,
)

_MISSING = object()


def read(frame: Frame, place: Place, path: Path, owner: Value, name: str) -> Value:
    """The value of `owner.name`."""
    if owner is CONTEXT:
        return _of_context(frame, name)
    if isinstance(owner, Received):
        return _of_message(frame, path, owner, name)
    if isinstance(owner, Pending) and isinstance(owner.result, Received) and name in ("label", "payload", "sender"):
        problem = f"role `{frame.walk.role}` reads the `{name}` of a receive that it has not awaited"
        frame.walk.mistakes.append(Finding(place, problem, "write `(await ctx.receive(...))`"))
    if isinstance(owner, Instance):
        return _of_instance(frame, place, path, owner, name)
    if isinstance(owner, Opaque) and name not in frame.function.module.volatile:
        return _bind(inspect.getattr_static(owner.cls, name, None), owner, owner.cls) or UNKNOWN
    if isinstance(owner, Super):
        return _inherited(owner, name)
    if isinstance(owner, Table | Pending) or owner is TASK_GROUP or (text_of(owner) and name in TEXT_METHODS):
        return Method(owner, name)
    if isinstance(owner, Known) and (found := _of_object(frame, owner, name)) is not UNKNOWN:
        return found
    frame.may_raise(path)
    return Method(owner, name) if owner.can_talk() else UNKNOWN


def reflect(frame: Frame, place: Place, path: Path, call: Call) -> Value | None:
    """The result of `getattr`, `isinstance`, `type` or `super`, or None for another call."""
    function, arguments = object_of(call.function), call.arguments
    if function is getattr and len(arguments) == 2 and (name := text_of(arguments[1])):
        return read(frame, place, path, arguments[0], name)
    if function is isinstance or function is type:
        cls = object_of(call.argument(1, ""))
        subject = call.argument(0, "")
        return Known(cls in subject.cls.__mro__) if isinstance(subject, Instance) and type(cls) is type else UNKNOWN
    if function is super and not arguments and (parameters := frame.function.node.args.args):
        return Super(frame.read(path, parameters[0].arg), object_of(frame.read(path, "__class__")))
    return None


def _inherited(owner: Super, name: str) -> Value:
    instance = owner.instance
    cls = instance.cls if isinstance(instance, Instance | Opaque) else type(object_of(instance))
    bases = cls.__mro__[cls.__mro__.index(owner.cls) + 1 :] if owner.cls in cls.__mro__ else ()
    found = next((vars(base)[name] for base in bases if name in vars(base)), None)
    return UNKNOWN if found is object.__init__ else _bind(found, instance, cls) or Method(owner, name)


def _of_context(frame: Frame, name: str) -> Value:
    member = frame.walk.machine.name
    if name == "role":
        return Known(member, is_computed=True)
    if name == "index":
        return Known(member_index(member))
    # A role that resumes continues a path that began at the start of the protocol.
    if name == "restored":
        return NONE if frame.walk.is_ordered else UNKNOWN
    if name == "joined":
        return Known(False) if frame.walk.is_ordered else UNKNOWN
    return Method(CONTEXT, name)


def _of_message(frame: Frame, path: Path, message: Received, name: str) -> Value:
    if name == "label":
        return message.label
    if name == "sender":
        return message.sender
    if name == "index" and (sender := text_of(message.sender)):
        return Known(member_index(sender))
    frame.may_raise(path, PayloadError)
    return UNKNOWN


def _of_instance(frame: Frame, place: Place, path: Path, owner: Instance, name: str) -> Value:
    if (owner, name) in path.variables:
        return path.variables[owner, name]
    found = inspect.getattr_static(owner.cls, name, _MISSING)
    if (method := _bind(found, owner, owner.cls)) is not None:
        return method
    if isinstance(found, property):
        return Getter(Known(found.fget), (owner,))
    if name in getattr(owner.cls, "__match_args__", ()) or name in getattr(owner.cls, "__dataclass_fields__", ()):
        return UNKNOWN
    if inspect.ismethoddescriptor(found) or (found is _MISSING and hasattr(owner.cls, "__getattr__")):
        frame.walk.lose(place, f"`{owner.cls.__name__}` has the context, and computes its attribute `{name}`")
    return UNKNOWN if found is _MISSING or hasattr(type(found), "__get__") else frame.constant(name, found)


class Getter(Call):
    """A property, which the caller still has to walk."""


def _of_object(frame: Frame, owner: Known, name: str) -> Value:
    value, cls = owner.value, type(owner.value)
    is_class = issubclass(cls, type)
    if issubclass(cls, Enum) and name in ("value", "name"):
        return lift(getattr(value, f"_{name}_"))
    if is_class and issubclass(value, Enum) and name in value.__members__:
        return Known(value[name])
    if issubclass(cls, tuple) and name in getattr(cls, "_fields", ()):
        return lift(getattr(value, name))
    found = inspect.getattr_static(value, name, _MISSING)
    if found is _MISSING:
        return UNKNOWN
    if issubclass(cls, ModuleType) or (is_class and type(found) is FunctionType):
        return frame.constant(name, found)
    is_inherited = is_class or found is inspect.getattr_static(cls, name, _MISSING)
    if is_inherited and (method := _bind(found, owner, value if is_class else cls)) is not None:
        return method
    is_frozen = getattr(getattr(cls, "__dataclass_params__", None), "frozen", False)
    return frame.constant(name, found) if (is_class or is_frozen) and not hasattr(type(found), "__get__") else UNKNOWN


def _bind(found: Any, owner: Value, cls: type) -> Value | None:
    if type(found) is staticmethod:
        return Known(found.__func__)
    if type(found) is classmethod:
        return Call(Known(found.__func__), (Known(cls),))
    return Call(Known(found), (owner,)) if type(found) is FunctionType else None
