"""Finds the function that a call in a role's code runs, and binds its arguments, so that `rekindle check` can follow the call."""

from __future__ import annotations

from collections.abc import Mapping
from types import FunctionType
from typing import Any, NamedTuple

from . import sources
from .frames import Closure, Frame
from .sources import Function
from .values import CONTEXT, UNKNOWN, Call, Items, Known, Many, Table, Value, lift, object_of


class Target(NamedTuple):
    """A function with source, and the variables around it."""

    function: Function
    outer: Frame | Mapping[str, Any]
    defaults: dict[str, Value]
    is_wrapped: bool = False
    """A library's decorator surrounds it."""

    def bind(self, call: Call) -> dict[str, Value]:
        """The values of the parameters."""
        signature = self.function.node.args
        positional = [parameter.arg for parameter in (*signature.posonlyargs, *signature.args)]
        values = {name: call.argument(at, name, self.defaults.get(name, UNKNOWN)) for at, name in enumerate(positional)}
        for name in (parameter.arg for parameter in signature.kwonlyargs):
            values[name] = call.argument(None, name, self.defaults.get(name, UNKNOWN))
        others = {name: value for name, value in call.keywords if name not in values}
        if signature.vararg:
            rest = call.arguments[len(positional) :]
            values[signature.vararg.arg] = Items(rest) if call.is_complete else Many((*rest, UNKNOWN))
        if signature.kwarg:
            table = Table(tuple(map(Known, others)), tuple(others.values()))
            values[signature.kwarg.arg] = table if call.is_complete else Many((*table.values, UNKNOWN))
        return values

    def may_talk(self, call: Call) -> bool:
        """False if the call at most uses the context for steps, timers and the like."""
        names = self.function.talks_through
        uses = (name in names if value is CONTEXT else value.can_talk() for name, value in self.bind(call).items())
        return call.function.can_talk() or any(uses)


def flatten(call: Call) -> Call:
    """Moves the arguments of a bound method or a `partial` into the call."""
    while isinstance(inner := call.function, Call):
        call = Call(inner.function, inner.arguments + call.arguments, inner.keywords + call.keywords, call.spread)
    return call


def resolve(callee: Value, home: str) -> Target | None:
    """The definition of a function of the app. `home` is the role's file, which counts even if it is installed."""
    if isinstance(callee, Closure):
        return Target(callee.function, callee.frame, dict(callee.defaults))
    function = outermost = object_of(callee)
    while type(function) is FunctionType and _is_foreign(function, home):
        function = vars(function).get("__wrapped__")
    if type(function) is not FunctionType or (definition := sources.find(function)) is None:
        return None
    code = function.__code__
    names = reversed(code.co_varnames[: code.co_argcount])
    defaults = dict(zip(names, reversed(function.__defaults__ or ()), strict=False)) | (function.__kwdefaults__ or {})
    lifted = {name: lift(value) for name, value in defaults.items()}
    return Target(definition, sources.outer_variables(function), lifted, function is not outermost)


def _is_foreign(function: FunctionType, home: str) -> bool:
    file = function.__code__.co_filename
    return file != home and sources.is_library(file)
