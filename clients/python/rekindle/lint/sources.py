"""Finds the syntax tree of a function for the lint, and facts that hold on every path, such as the variables that it shares or changes."""

from __future__ import annotations

import ast
import contextlib
import linecache
import math
import os
import site
import sysconfig
from collections import ChainMap
from collections.abc import Iterator, Mapping
from functools import cache, cached_property, lru_cache
from types import FunctionType
from typing import Any

from .values import MESSAGE_CALLS

Definition = ast.FunctionDef | ast.AsyncFunctionDef | ast.Lambda
Comprehension = ast.ListComp | ast.SetComp | ast.DictComp | ast.GeneratorExp

_PACKAGE = os.path.dirname(os.path.dirname(__file__)) + os.sep
_READING_METHODS = frozenset({"get", "items", "keys", "values"})
_READING_FUNCTIONS = frozenset({"len", "enumerate", "zip", "sorted", "reversed", "list", "tuple", "set", "all", "any"})


class Function:
    """A function's definition."""

    def __init__(self, node: Definition, module: Module) -> None:
        self.node = node
        self.module = module
        self.name = "lambda" if isinstance(node, ast.Lambda) else node.name
        self.body: list[ast.stmt] = (
            [ast.copy_location(ast.Return(node.body), node.body)] if isinstance(node, ast.Lambda) else node.body
        )
        self.is_async = isinstance(node, ast.AsyncFunctionDef)
        self._own = [inner for statement in self.body for inner in _in_scope(statement)]
        self.is_generator = any(isinstance(inner, ast.Yield | ast.YieldFrom) for inner in self._own)
        self.definitions = {it.name: it.lineno for it in self._own if isinstance(it, ast.AsyncFunctionDef)}
        """The line of each coroutine function that it defines."""
        self.returns = [inner for inner in self._own if isinstance(inner, ast.Return)]
        results = [inner.value for inner in self.returns]
        self.always_raises = isinstance(self.body[-1], ast.Raise) and not results and not self.is_generator
        self.returns_text = bool(results) and all(map(_is_text, results))

    @cached_property
    def locals(self) -> frozenset[str]:
        """The parameters and local variables."""
        names = {node.arg for node in ast.walk(self.node.args) if isinstance(node, ast.arg)}
        return frozenset(names.union(*map(bound_names, self._own)))

    @cached_property
    def volatile(self) -> set[str]:
        """The variables that it shares with other functions through `global` or `nonlocal`."""
        return _declared(self.node)

    @cached_property
    def changed(self) -> set[str]:
        """The variables whose collection may be changed in place."""
        return _changed(self.node)

    @cached_property
    def suspensions(self) -> set[ast.AST]:
        """The expressions that it awaits, also through `async for` and `async with`."""
        nodes: set[ast.AST] = {node.value for node in self._own if isinstance(node, ast.Await)}
        nodes.update(node.iter for node in self._own if isinstance(node, ast.AsyncFor))
        nodes.update(it.context_expr for node in self._own if isinstance(node, ast.AsyncWith) for it in node.items)
        # A call may also create a coroutine for another call, such as `asyncio.gather`.
        calls = (node for node in self._own if isinstance(node, ast.Call))
        return nodes | {inner for call in calls for it in call.args for inner in ast.walk(it)}

    @cached_property
    def last_reads(self) -> dict[str, float]:
        """For each variable, the line after which it is never read."""
        lines: dict[str, float] = {}
        pending: list[tuple[ast.AST, float]] = [(statement, 0) for statement in self.body]
        while pending:
            node, until = pending.pop()
            if isinstance(node, Definition | ast.ClassDef):
                until = math.inf
            elif isinstance(node, ast.For | ast.AsyncFor | ast.While):
                until = max(until, node.end_lineno or math.inf)
            elif isinstance(node, ast.Name):
                lines[node.id] = max(lines.get(node.id, 0), until, node.lineno)
            pending += [(child, until) for child in ast.iter_child_nodes(node)]
        return lines

    @cached_property
    def talks_through(self) -> set[str]:
        """The variables through which it could send or receive, if they held the context."""
        nodes = [node for statement in self.body for node in ast.walk(statement)]
        silent = {node.value for node in nodes if isinstance(node, ast.Attribute) and node.attr not in MESSAGE_CALLS}
        return {node.id for node in nodes if isinstance(node, ast.Name) and node not in silent}


class Module:
    """A parsed file."""

    def __init__(self, file: str, text: str) -> None:
        self.file = file
        self._tree = ast.parse(text, file)
        self._nodes = list(ast.walk(self._tree))
        self._functions: dict[Definition, Function] = {}
        self._by_line: dict[int, list[Definition]] = {}
        for node in self._nodes:
            if isinstance(node, Definition):
                first = min(it.lineno for it in (node, *getattr(node, "decorator_list", ())))
                self._by_line.setdefault(first, []).append(node)

    def function(self, node: Definition) -> Function:
        """The function of a definition in this file."""
        if node not in self._functions:
            self._functions[node] = Function(node, self)
        return self._functions[node]

    def find(self, name: str, line: int) -> Function | None:
        """The only function of this name that starts on a line."""
        nodes = [node for node in self._by_line.get(line, ()) if getattr(node, "name", "<lambda>") == name]
        return self.function(nodes[0]) if len(nodes) == 1 else None

    @cached_property
    def volatile(self) -> set[str]:
        """The outer variables and the attributes that some code in the file assigns."""
        stored = {it.attr for it in self._nodes if isinstance(it, ast.Attribute) and isinstance(it.ctx, ast.Store)}
        return stored | _declared(self._tree)

    @cached_property
    def changed(self) -> set[str]:
        """The variables and attributes whose collection may be changed in place."""
        return _changed(self._tree)

    @cached_property
    def imports(self) -> set[str]:
        """The modules that it imports, also inside functions."""
        names = {node.module or "" for node in self._nodes if isinstance(node, ast.ImportFrom)}
        return names | {alias.name for node in self._nodes if isinstance(node, ast.Import) for alias in node.names}


def find(function: FunctionType) -> Function | None:
    """The definition of a function, if its source is available."""
    code = function.__code__
    module = _parse(code.co_filename, "".join(linecache.getlines(code.co_filename, function.__globals__)))
    return module.find(code.co_name, code.co_firstlineno) if module else None


def outer_variables(function: FunctionType) -> Mapping[str, Any]:
    """Its captured and its global variables."""
    cells = {}
    for name, cell in zip(function.__code__.co_freevars, function.__closure__ or (), strict=True):
        with contextlib.suppress(ValueError):  # The variable has no value yet.
            cells[name] = cell.cell_contents
    return ChainMap(cells, function.__globals__)


@lru_cache(maxsize=64)
def _parse(file: str, text: str) -> Module | None:
    try:
        return Module(file, text)
    except (SyntaxError, ValueError):
        return None


def is_sdk(file: str) -> bool:
    """Whether a file belongs to this package. The base classes of typed roles count as the app's code."""
    return file.startswith(_PACKAGE) and file != f"{_PACKAGE}typed.py"


@cache
def is_library(file: str) -> bool:
    """Whether a file is installed, as opposed to being a part of the project."""
    if file.startswith(_PACKAGE):
        return is_sdk(file)
    roots = (sysconfig.get_path("stdlib"), *site.getsitepackages(), site.getusersitepackages())
    return file.startswith(("<frozen", *(root + os.sep for root in roots)))


def bound_names(node: ast.AST) -> list[str]:
    """The variables that a node itself assigns."""
    match node:
        case ast.Name(id=name, ctx=ast.Store() | ast.Del()) | ast.MatchMapping(rest=str(name)):
            return [name]
        case ast.alias():
            return [node.asname or node.name.partition(".")[0]]
        case ast.FunctionDef() | ast.AsyncFunctionDef() | ast.ClassDef():
            return [node.name]
        case ast.ExceptHandler() | ast.MatchAs() | ast.MatchStar():
            return [node.name] if node.name else []
    return []


def _in_scope(node: ast.AST) -> Iterator[ast.AST]:
    yield node
    if not isinstance(node, Definition | ast.ClassDef):
        for child in [node.iter, *node.ifs] if isinstance(node, ast.comprehension) else ast.iter_child_nodes(node):
            yield from _in_scope(child)


def _is_text(node: ast.expr | None) -> bool:
    if isinstance(node, ast.IfExp):
        return _is_text(node.body) and _is_text(node.orelse)
    if isinstance(node, ast.Tuple):
        return any(map(_is_text, node.elts))
    return isinstance(node, ast.JoinedStr) or (isinstance(node, ast.Constant) and isinstance(node.value, str))


def _declared(tree: ast.AST) -> set[str]:
    return {name for node in ast.walk(tree) if isinstance(node, ast.Global | ast.Nonlocal) for name in node.names}


def _changed(tree: ast.AST) -> set[str]:
    """Any use that is not known to be a read may change a collection, or give it another name."""
    reads: set[ast.AST] = set()
    names = set()
    # A parent comes before its children.
    for node in ast.walk(tree):
        if isinstance(node, ast.Name | ast.Attribute) and isinstance(node.ctx, ast.Load) and node not in reads:
            names.add(node.id if isinstance(node, ast.Name) else node.attr)
        match node:
            case ast.For() | ast.comprehension():
                reads.add(node.iter)
            case ast.Compare():
                reads.update(node.comparators)
            case ast.Subscript(ctx=ast.Load()) | ast.Starred() | ast.keyword(arg=None):
                reads.add(node.value)
            case ast.Attribute() if node.attr in _READING_METHODS:
                reads.add(node.value)
            case ast.Call(func=ast.Name(id=name)) if name in _READING_FUNCTIONS:
                reads.update(node.args)
    return names
