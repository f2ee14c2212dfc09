"""Finds the functions of the app that a role calls outside its steps, and resolves the names in them."""

from __future__ import annotations

import ast
import inspect
import sys
from collections.abc import Iterator
from functools import cached_property, partial
from types import FunctionType, MethodType, ModuleType
from typing import Any

from .. import steps
from . import sources
from .sources import Definition

_MAX_FUNCTIONS = 2000
_MAX_MEMBERS = 1000
_RUNNERS = ("tenacity", "backoff")
"""These libraries call the function that they are given, in the caller's task."""


def qualified_name(value: object) -> str:
    """Of a module, class or function, and of the class of any other object."""
    if type(value) is ModuleType:
        return value.__name__
    if inspect.isbuiltin(value) and isinstance(value.__self__, type):
        return f"{qualified_name(value.__self__)}.{value.__name__}"
    named = value if isinstance(value, type) or inspect.isfunction(value) or inspect.isbuiltin(value) else type(value)
    return f"{named.__module__}.{named.__qualname__}"


def is_step(value: object) -> bool:
    """Whether a function has `@rekindle.step` as its outermost decorator."""
    return type(value) is FunctionType and value.__globals__ is vars(steps)


class Code:
    """One function of the app. Of a step, only the decorators around `@rekindle.step` run in the role."""

    def __init__(self, function: FunctionType, definition: sources.Function, is_inside_step: bool) -> None:
        self.definition, self.file = definition, definition.module.file
        self._is_inside_step = is_inside_step
        self._variables = sources.outer_variables(function)

    @cached_property
    def nodes(self) -> list[ast.AST]:
        """Those that run in the role. A nested function counts if the code calls it by its name."""
        root = self.definition.node
        found = [node for decorator in self._outer_decorators(root) for node in ast.walk(decorator)]
        pending: list[ast.AST] = [] if self._is_inside_step else list(self.definition.body)
        nested: dict[str, Definition] = {}
        called: set[str] = set()
        while pending:
            found.append(node := pending.pop())
            match node:
                case ast.FunctionDef() | ast.AsyncFunctionDef():
                    pending += (outer := self._outer_decorators(node))
                    nested |= {node.name: node} if len(outer) == len(node.decorator_list) else {}
                case ast.Assign([ast.Name(name)], ast.Lambda() as function):
                    nested[name] = function
                case ast.Lambda() | ast.ClassDef():
                    pass
                case _:
                    called |= {it.id for it in self._callees(node) if isinstance(it, ast.Name)}
                    pending += ast.iter_child_nodes(node)
            for name in called & nested.keys():
                pending += self.definition.module.function(nested.pop(name)).body
        return found

    def value_of(self, node: ast.AST) -> object:
        """The object behind a global name or an attribute of a module or class. None if it is not known."""
        match node:
            case ast.Name(name) if name not in self.definition.locals:
                return self._variables.get(name)
            case ast.Attribute(owner, name) if isinstance(value := self.value_of(owner), ModuleType | type):
                member = inspect.getattr_static(value, name, None)
                return getattr(value, name) if inspect.ismethoddescriptor(member) else member
        return None

    def name_of(self, node: ast.AST) -> str:
        """The qualified name behind an expression, also if the function imports it. Empty if it is not known."""
        if (value := self.value_of(node)) is not None:
            return qualified_name(value)
        match node:
            case ast.Name(name):
                return self._imports.get(name, "")
            case ast.Attribute(ast.Name() | ast.Attribute() as owner, name) if prefix := self.name_of(owner):
                return f"{prefix}.{name}"
        return ""

    def called(self) -> Iterator[ast.expr]:
        """The expressions whose values it calls."""
        return (callee for node in self.nodes for callee in self._callees(node))

    def _callees(self, node: ast.AST) -> list[ast.expr]:
        if not isinstance(node, ast.Call):
            return []
        origin = node.func
        while isinstance(origin, ast.Call):
            origin = origin.func
        name = self.name_of(origin)
        runs_argument = name.partition(".")[0] in _RUNNERS or (isinstance(origin, ast.Name) and origin.id == "map")
        return [node.func, *node.args[: int(runs_argument)]]

    def _outer_decorators(self, node: Definition) -> list[ast.expr]:
        decorators: list[ast.expr] = getattr(node, "decorator_list", [])
        marks = (self.value_of(it.func if isinstance(it, ast.Call) else it) is steps.step for it in decorators)
        is_wrapped_later = self._is_inside_step and node is self.definition.node
        return decorators[: next((at for at, is_mark in enumerate(marks) if is_mark), 0 if is_wrapped_later else None)]

    @cached_property
    def _imports(self) -> dict[str, str]:
        names: dict[str, str] = {}
        for node in ast.walk(self.definition.node):
            if isinstance(node, ast.Import):
                names |= {it.asname or it.name: it.name for it in node.names}
            elif isinstance(node, ast.ImportFrom):
                names |= {it.asname or it.name: f"{node.module}.{it.name}" for it in node.names}
        return names


class Reach:
    """The code that some roles run. `home` is the app's file, which counts even if it is installed."""

    def __init__(self, home: str) -> None:
        self._home = home
        self._known: dict[tuple[FunctionType, bool], Code | None] = {}

    def code_of(self, value: object) -> Code | None:
        """The function of the app inside any decorators of libraries."""
        is_inside_step = False
        while isinstance(value, partial | MethodType | staticmethod | classmethod):
            value = value.func if isinstance(value, partial) else value.__func__
        while type(value) is FunctionType and self._is_foreign(value.__code__.co_filename):
            is_inside_step |= is_step(value)
            value = vars(value).get("__wrapped__")
        if type(value) is not FunctionType:
            return None
        if (key := (value, is_inside_step)) not in self._known:
            definition = sources.find(value)
            self._known[key] = None if definition is None else Code(value, definition, is_inside_step)
        return self._known[key]

    def of(self, role: object) -> list[Code]:
        """A role's function and all that it may call. A method counts if its class and its name both occur."""
        found: dict[Code, None] = {}
        classes: dict[type, None] = {}
        methods = {"__init__", "__call__", "__aenter__", "__aexit__", "__enter__", "__exit__"}
        pending = [role]
        while pending and len(found) < _MAX_FUNCTIONS:
            batch, pending = pending, []
            for code in filter(None, map(self.code_of, batch)):
                if code not in found:
                    found[code] = None
                    pending += (it for callee in code.called() for it in _candidates(code, callee))
                    methods |= {it.attr for it in code.called() if isinstance(it, ast.Attribute)}
                    values = (code.value_of(it) for it in code.nodes if isinstance(it, ast.Name | ast.Attribute))
                    classes |= dict.fromkeys(filter(self._is_own_class, (it if isinstance(it, type) else type(it) for it in values)))
            members = (inspect.getattr_static(cls, name, None) for cls in classes for name in sorted(methods))
            pending += (it for it in members if (own := self.code_of(it)) is not None and own not in found)
        return list(found)

    def _is_foreign(self, file: str) -> bool:
        return file != self._home and sources.is_library(file)

    def _is_own_class(self, cls: type) -> bool:
        file = getattr(sys.modules.get(cls.__module__), "__file__", None)
        return cls.__module__ != "builtins" and (file is None or not self._is_foreign(file))


def _candidates(code: Code, callee: ast.expr) -> list[object]:
    """An item of a table may be any of its values."""
    if not isinstance(callee, ast.Subscript):
        return [code.value_of(callee)]
    tables: list[Any] = _candidates(code, callee.value)
    members = (it.values() if type(it) is dict else it for it in tables if type(it) in (dict, list, tuple))
    return [member for own in members for member in own][:_MAX_MEMBERS]
