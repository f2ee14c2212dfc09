"""Analyses source code for the variables and fields that a compensation and the code around it use, and for the constants in a lambda. The
SDK records and compares steps with these facts. Without source, the answers are cautious.
"""

from __future__ import annotations

import ast
from collections.abc import Iterable, Iterator
from decimal import Decimal
from functools import lru_cache
from types import FunctionType
from typing import Any, NamedTuple

from ...codecs.functions import Definition, definition_of, syntax
from .loop_variables import Source

_STEP_PARAMETERS = 2
"""The name and the function precede the arguments of `ctx.step`."""


class Captures(NamedTuple):
    """The variables that a compensation captures, by their part in the call of its step."""

    used: frozenset[str] = frozenset()
    """The step reads them too."""
    passed: tuple[tuple[str, int | str], ...] = ()
    """Those of them that are arguments of the step, each with its position or keyword."""
    result: str | None = None
    """It gets the step's result."""
    reassigned: str | None = None
    """Any other that the role may assign after the step, unless the step declares `compensate_with`."""
    of_pass: frozenset[str] = frozenset()
    """Those that belong to one pass of a loop, and the `result` if only other results replace it. See `loop_variables`."""
    updated: frozenset[str] = frozenset()
    """Those of `used` and `result` that the role may assign after the step, and that are not in `of_pass`."""


def captures(function: object) -> Captures:
    """Of a compensation."""
    definition = definition_of(function) if isinstance(function, FunctionType) and function.__closure__ else None
    return Captures() if definition is None else _captures(definition)


def fields_read(function: object, variable: str) -> list[tuple[Any, ...]]:
    """The attributes and constant keys through which a function uses a variable. An empty path stands for all of it."""
    if not isinstance(function, FunctionType) or (definition := definition_of(function)) is None:
        return [()]
    parents = {child: node for node in ast.walk(definition.node) for child in ast.iter_child_nodes(node)}
    if "super" in _names([definition.node]):
        return [()]
    uses = (node for node in parents if isinstance(node, ast.Name) and node.id == variable)
    return [tuple(_path(node, parents)) for node in uses] or [()]


def constants(function: FunctionType) -> str | None:
    """The literals in a lambda, and those that its module assigns to the global variables which it reads."""
    if (definition := definition_of(function)) is None:
        return None
    amounts = frozenset(name for name in function.__code__.co_names if type(function.__globals__.get(name)) is Decimal)
    return _constants(definition, amounts)


@lru_cache(maxsize=4096)
def _constants(definition: Definition, amounts: frozenset[str]) -> str:
    """A value that a call returns may come from the environment, so only a `Decimal` among those counts."""
    names = set(definition.code.co_names if definition.code else ())
    assignments = (it for it in ast.iter_child_nodes(definition.ancestors[-1]) if isinstance(it, ast.Assign | ast.AnnAssign))
    values = {name: it.value for it in assignments if it.value is not None for name in _names([it], ast.Store) & names}
    values = {name: it for name, it in values.items() if name in amounts or not _names([it])}

    def literals(node: ast.AST) -> Iterator[object]:
        if isinstance(node, ast.Constant) and node.value != "":
            yield syntax(node)
        elif isinstance(node, ast.Name) and node.id in values:
            yield from literals(values[node.id])
        for child in ast.iter_child_nodes(node):
            yield from literals(child)

    return ascii(list(literals(definition.node)))


def _path(node: ast.AST, parents: dict[ast.AST, ast.AST]) -> Iterator[Any]:
    while getattr(parent := parents[node], "value", None) is node:
        if isinstance(parent, ast.Attribute):
            yield parent.attr
        elif isinstance(parent, ast.Subscript) and isinstance(parent.slice, ast.Constant):
            yield parent.slice.value
        else:
            return
        node = parent


@lru_cache(maxsize=4096)
def _captures(definition: Definition) -> Captures:
    node, ancestors = definition.node, definition.ancestors
    free = frozenset(definition.code.co_freevars if definition.code else ())
    scope = next((it for it in ancestors if isinstance(it, ast.FunctionDef | ast.AsyncFunctionDef)), node)
    calls = _calls_with(definition, scope)
    local = {it.name: it for it in ast.walk(scope) if isinstance(it, ast.FunctionDef | ast.AsyncFunctionDef) and it is not node}
    used = free if calls else frozenset[str]()
    for call, own in calls:
        parts = [it for it in (call.func, *call.args, *call.keywords) if it is not own]
        names = _names([*parts, *(line for it in local.values() if call in it.decorator_list for line in it.body)])
        used &= names | _names(local[name] for name in names & local.keys())
    passed: list[tuple[str, int | str]] = []
    result = None
    if len(calls) == 1 and getattr((call := calls[0][0]).func, "attr", None) == "step":
        arguments: list[tuple[int | str | None, ast.expr]] = [(it.arg, it.value) for it in call.keywords]
        if not any(isinstance(it, ast.Starred) for it in call.args):
            arguments += enumerate(call.args[_STEP_PARAMETERS:])
        passed = [(it.id, at) for at, it in arguments if isinstance(it, ast.Name) and it.id in free and at is not None]
        result = next((name for name in _assigned_from(call, scope) if name in free - used), None)
    is_declared = any(it.arg == "compensate_with" for call, _ in calls for it in call.keywords)
    of_pass, updated = _by_assignments(definition, [call for call, _ in calls] or [node], used, result)
    later = () if is_declared else sorted((_assigned_later(node, ancestors) & free) - used - of_pass - {result})
    return Captures(used, tuple(passed), result, next(iter(later), None), of_pass, frozenset() if is_declared else updated)


def _by_assignments(definition: Definition, steps: list[ast.AST], used: frozenset[str], result: str | None) -> tuple[frozenset[str], frozenset[str]]:
    """Returns `of_pass` and `updated`."""
    source = Source(definition.ancestors[-2])
    of_pass, updated = set(), set()
    for name in definition.code.co_freevars if definition.code else ():
        found = [source.assignments(name, step) for step in steps]
        is_new = all(it.is_target or (it.is_renewed and name in used) or (it.is_reused and name == result) for it in found)
        if is_new and not any(it.is_updated for it in found):
            of_pass.add(name)
        elif (name in used or name == result) and any(it.is_updated or it.is_reused for it in found):
            updated.add(name)
    return frozenset(of_pass), frozenset(updated)


def _calls_with(definition: Definition, scope: ast.AST) -> list[tuple[ast.Call, ast.AST]]:
    """The calls that get the function, each with that argument."""
    parent = definition.ancestors[0]
    names = {getattr(definition.node, "name", None), *(_names(parent.targets) if isinstance(parent, ast.Assign) else ())}
    arguments = ((call, it) for call in ast.walk(scope) if isinstance(call, ast.Call) for it in (*call.args, *call.keywords))
    values = ((call, it, it.value if isinstance(it, ast.keyword) else it) for call, it in arguments)
    return [(call, it) for call, it, value in values if value is definition.node or (isinstance(value, ast.Name) and value.id in names)]


def _assigned_from(call: ast.Call, scope: ast.AST) -> Iterator[str]:
    for node in ast.walk(scope):
        if isinstance(node, ast.Assign | ast.AnnAssign) and isinstance(node.value, ast.Await) and node.value.value is call:
            targets = node.targets if isinstance(node, ast.Assign) else [node.target]
            yield from (it.id for it in targets if isinstance(it, ast.Name))


def _assigned_later(node: ast.AST, ancestors: tuple[ast.AST, ...]) -> set[str]:
    """The variables of the statements that follow the node, of the loops around it, and of any `nonlocal`."""
    names: set[str] = set()
    for child, parent in zip((node, *ancestors), ancestors[:-1], strict=False):
        following: list[ast.AST] = [parent] if isinstance(parent, ast.For | ast.AsyncFor | ast.While) else []
        following += getattr(parent, "handlers", []) + getattr(parent, "finalbody", [])
        for _, block in ast.iter_fields(parent):
            if isinstance(child, ast.stmt) and isinstance(block, list) and child in block:
                following += block[block.index(child) + 1 :]
        names |= _names(following, ast.Store)
        names.update(name for it in ast.walk(parent) if isinstance(it, ast.Nonlocal) for name in it.names)
    return names


def _names(nodes: Iterable[ast.AST], context: type[ast.expr_context] = ast.expr_context) -> set[str]:
    return {it.id for node in nodes for it in ast.walk(node) if isinstance(it, ast.Name) and isinstance(it.ctx, context)}
