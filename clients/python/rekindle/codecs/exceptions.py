"""Takes an exception apart and rebuilds it, with what handlers read: its class, attributes, message and cause.

A library's exception that cannot be rebuilt as it was gets a *stand-in*: a class of the same name, derived from its
nearest importable class and from `StepError`.
"""

from __future__ import annotations

import contextlib
import io
import types
from collections.abc import Callable, Collection, Iterator
from contextvars import ContextVar
from functools import partial
from typing import Any

from ..errors import PayloadError, StepError, summary
from . import fields, responses
from .plain import lineage
from .references import Rebuilt, name_of, resolve

_MAX_CAUSES = 3
_MAX_NESTING = 10
_NATIVE_ATTRIBUTES: dict[type, tuple[str, ...]] = {
    AttributeError: ("name",),
    ImportError: ("name", "path"),
    NameError: ("name",),
}

_enclosing: ContextVar[tuple[int, ...]] = ContextVar("rekindle_enclosing_exceptions", default=())


@contextlib.contextmanager
def entered(error: BaseException) -> Iterator[None]:
    """Surrounds the encoding of an exception, which its attributes and causes may lead back to."""
    enclosing = _enclosing.get()
    if id(error) in enclosing or len(enclosing) == _MAX_NESTING:
        raise PayloadError("cannot encode an exception that contains itself or is nested too deeply")
    token = _enclosing.set((*enclosing, id(error)))
    try:
        yield
    finally:
        _enclosing.reset(token)


def describe(error: BaseException, copy: Callable[[Any], Any]) -> tuple[list[Any], dict[str, Any]]:
    """Returns the arguments and keywords of `build`. `copy` encodes and decodes a value, or raises `PayloadError`."""
    attributes, copies = {}, {}
    for name, value in _attributes(error).items():
        with contextlib.suppress(PayloadError):
            copies[name], attributes[name] = copy(value), value
    notes: dict[str, Any] = {"unset": fields.absent(type(error), attributes), "overrides": _overrides(error)}
    if error.__cause__ is not None and len(_enclosing.get()) <= _MAX_CAUSES:
        with contextlib.suppress(PayloadError):
            copy(error.__cause__)
            notes["cause"] = error.__cause__
    arguments, base = _arguments(error), _library_base(type(error))
    if base is None:
        return [name_of(type(error)), arguments, attributes], notes
    with contextlib.suppress(Exception):
        if summary(build(name_of(type(error)), copy(arguments), copies, notes["unset"])) == summary(error):
            return [name_of(type(error)), arguments, attributes], notes
    name = type(error).__name__
    notes["stand_in"] = [name, str(error).removeprefix(f"{name}: ") if isinstance(error, StepError) else str(error)]
    return [base, [_or_placeholder(argument, copy) for argument in arguments], attributes], notes


def build(
    name: str,
    arguments: list[Any],
    attributes: dict[str, Any],
    unset: Collection[str] = (),
    *,
    cause: BaseException | None = None,
    overrides: dict[str, Any] | None = None,
    stand_in: list[str] | None = None,
) -> Any:
    """The inverse of `describe`."""
    cls = resolve(name)
    base: Any = next(base for base in cls.__mro__ if base.__module__ == "builtins")
    if stand_in:
        cls = _stand_in(cls, *stand_in)
    else:
        attributes = fields.complete(cls, attributes, unset, arguments)
    if overrides:
        cls = type(cls.__name__, (cls,), {"__module__": cls.__module__, **overrides})
    # The parameters of a user's `__init__` need not match `args`, so only the built-in base class is initialised.
    try:
        error = base.__new__(cls, *arguments)
    except TypeError:
        error = cls.__new__(cls, *arguments)
    base.__init__(error, *arguments)
    for attribute, value in attributes.items():
        if isinstance(getattr(cls, attribute, None), types.MemberDescriptorType):
            BaseException.__setattr__(error, attribute, value)
        else:
            vars(error)[attribute] = value
    if "urllib.HTTPError" in lineage(cls):
        # It is also a file, and without one it raises KeyError for any missing attribute. The body is not recorded.
        response = (attributes.get(field) for field in ("url", "code", "msg", "hdrs"))
        resolve("urllib.error:HTTPError").__init__(error, *response, io.BytesIO())
        error.close()
    if cause is not None:
        BaseException.__setattr__(error, "__cause__", cause)
    return error


def slots(value: object) -> dict[str, Any]:
    """The attributes that an object has outside its `__dict__`."""
    members = (item for base in type(value).__mro__ if "__slots__" in vars(base) for item in vars(base).items())
    names = [name for name, member in members if isinstance(member, types.MemberDescriptorType)]
    return {name: getattr(value, name) for name in names if hasattr(value, name)}


def constant(value: Any) -> Any:
    """Stands for a method. Recorded exceptions refer to it by name."""
    return value


def _arguments(error: Any) -> list[Any]:
    if "builtins.BaseExceptionGroup" in lineage(type(error)):
        return [error.args[0], list(error.exceptions)]
    # OSError keeps its file names outside `args`.
    return list(map(_recordable, OSError.__reduce__(error)[1] if isinstance(error, OSError) else error.args))


def _attributes(error: Any) -> dict[str, Any]:
    attributes, classes = slots(error) | vars(error), lineage(type(error))
    for cls, names in _NATIVE_ATTRIBUTES.items():
        if isinstance(error, cls):
            attributes |= {name: getattr(error, name) for name in names}
    if "psycopg.Error" in classes:
        # This state has the server's report as plain data.
        attributes |= dict(*error.__reduce__()[2:3])
    if "grpc.RpcError" in classes and hasattr(error, "details"):
        attributes |= {name: partial(constant, getattr(error, name)()) for name in ("code", "details")}
    return {name: _recordable(value) for name, value in attributes.items()}


def _overrides(error: Any) -> dict[str, Any]:
    """Read-only attributes of an extension type, which only a subclass can replace."""
    if "psycopg2.Error" not in lineage(type(error)) or error.pgcode is None:
        return {}
    report = {name: getattr(error.diag, name) for name in dir(error.diag) if not name.startswith("_")}
    return {"pgcode": error.pgcode, "pgerror": error.pgerror, "diag": types.SimpleNamespace(**report)}


def _recordable(value: Any) -> Any:
    return Rebuilt(call) if (call := responses.describe(value)) else value


def _or_placeholder(value: Any, copy: Callable[[Any], Any]) -> Any:
    try:
        copy(value)
    except PayloadError:
        return f"<{type(value).__name__}>"
    return value


def _library_base(cls: type) -> str | None:
    """The name of the nearest importable class that is neither Python's nor this package's."""
    for base in cls.__mro__:
        if issubclass(base, Exception) and base.__module__.partition(".")[0] not in ("builtins", "rekindle"):
            with contextlib.suppress(PayloadError):
                return name_of(base)
    return None


def _stand_in(base: type, name: str, message: str) -> type:
    # The text of every `StepError` names the original class.
    text = f"{name}: {message}" if message else name
    members = {"__module__": base.__module__, "__str__": lambda _: text, "__repr__": lambda _: f"{name}({message!r})"}
    return type(name, (base, StepError), members)
