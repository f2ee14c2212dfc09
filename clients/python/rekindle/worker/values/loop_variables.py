"""Finds from source code whether a captured variable belongs to one pass of a loop.

Python has one variable for all passes, so a lambda of the first pass sees the value of the last. The next pass does not
change the earlier value: it begins a new one, as a `const` in a loop does in JavaScript. So does an assignment outside
a `for` that does not read its target. Any other assignment may be an update.
"""

from __future__ import annotations

import ast
from collections.abc import Iterator
from typing import NamedTuple

_FUNCTIONS = (ast.FunctionDef, ast.AsyncFunctionDef, ast.Lambda)
_COMPREHENSIONS = (ast.ListComp, ast.SetComp, ast.DictComp, ast.GeneratorExp)
_LOOPS = (ast.For, ast.AsyncFor, ast.While)
_ASSIGNMENTS = (ast.Assign, ast.AnnAssign, ast.NamedExpr)

Position = tuple[int, int]


class Assignments(NamedTuple):
    """What the code does to a variable that a compensation captures."""

    is_target: bool = False
    """A `for` around the step assigns it."""
    is_renewed: bool = False
    """Each pass of a loop around the step assigns it before the step, without reading its earlier value."""
    is_reused: bool = False
    """After the step, it may begin a new value: in a pass of a loop, or as the result of a step with a compensation."""
    is_updated: bool = False
    """After the step, it may be assigned in another way."""


class Source:
    """The code of an outermost function."""

    def __init__(self, root: ast.AST) -> None:
        self._parents = {child: node for node in ast.walk(root) for child in ast.iter_child_nodes(node)}

    def assignments(self, name: str, step: ast.AST) -> Assignments:
        """`step` is the call that gets the compensation."""
        scope = next((it for it in self._ancestors(step) if _owns(it, name)), None)
        if scope is None:
            return Assignments()
        if isinstance(scope, _COMPREHENSIONS):
            return Assignments(is_target=True, is_reused=True)
        around = self._loops(step, scope)
        stores = [it for it in _occurrences(scope, name) if not _is_read(it)]
        later = [it for it in stores if self._may_follow(it, step, scope)]
        renewals = [it for it in later if self._renews(it, name, step, scope)]
        updates = [it for it in later if it not in renewals and not self._takes_result(it, name)]
        is_nonlocal = any(isinstance(it, ast.Nonlocal) and name in it.names for it in ast.walk(scope))
        own = [it for it in renewals if self._loops(it, scope)[0] in around]
        if targets := [self._statement(it) for it in own if self._is_target(it)]:
            inside = {it for loop in targets for line in getattr(loop, "body", ()) for it in ast.walk(line)}
            fresh = [it for it in updates if it not in inside and not self._reads_itself(it, name)]
            updates = [it for it in updates if it in inside or not any(self._precedes(other, it, targets) for other in fresh)]
        return Assignments(any(map(self._is_target, own)), bool(own), len(updates) < len(later), bool(updates) or is_nonlocal)

    def _ancestors(self, node: ast.AST) -> Iterator[ast.AST]:
        while node in self._parents:
            yield (node := self._parents[node])

    def _loops(self, node: ast.AST, scope: ast.AST) -> list[ast.AST]:
        """Those around it, from the innermost outwards."""
        ancestors = list(self._ancestors(node))
        return [it for it in ancestors[: ancestors.index(scope)] if isinstance(it, _LOOPS)]

    def _may_follow(self, store: ast.AST, step: ast.AST, scope: ast.AST) -> bool:
        """The assignment of the step's own result counts only for a later pass."""
        if not set(self._loops(store, scope)).isdisjoint(self._loops(step, scope)):
            return True
        ancestors = list(self._ancestors(step))
        return _start(store) > _start(step) and not any(self._are_alternatives(it, store, [step, *ancestors]) for it in ancestors)

    def _are_alternatives(self, branching: ast.AST, store: ast.AST, around_step: list[ast.AST]) -> bool:
        """Whether a later branch than the step's has the assignment."""
        around_store = set(self._ancestors(store))
        if isinstance(branching, ast.Match):
            return not (set(branching.cases).isdisjoint(around_step) or (around_store - set(around_step)).isdisjoint(branching.cases))
        return isinstance(branching, ast.If) and not (set(branching.body).isdisjoint(around_step) or around_store.isdisjoint(branching.orelse))

    def _renews(self, store: ast.AST, name: str, step: ast.AST, scope: ast.AST) -> bool:
        if self._is_target(store):
            return True
        loops = self._loops(store, scope)
        if not loops or (loops[0] in self._loops(step, scope) and _start(store) > _start(step)):
            return False
        first = min(_occurrences(loops[0], name), key=self._moment)
        return not (_is_read(first) or isinstance(self._parents[first], ast.AugAssign))

    def _reads_itself(self, store: ast.AST, name: str) -> bool:
        statement = self._statement(store)
        reads = (it for it in ast.walk(statement) if _is_read(it) and getattr(it, "id", "") == name)
        return isinstance(statement, ast.AugAssign) or (isinstance(statement, _ASSIGNMENTS) and any(reads))

    def _precedes(self, store: ast.AST, other: ast.AST, loops: list[ast.AST]) -> bool:
        """Whether it is the other one, or runs on each way from the loops to it."""
        statement, around = self._statement(store), set(self._ancestors(other))
        for _, block in ast.iter_fields(self._parents[statement]):
            if isinstance(block, list) and statement in block and all(_start(it) < _start(store) for it in loops):
                return store is other or not around.isdisjoint(block[block.index(statement) :])
        return store is other

    def _moment(self, node: ast.AST) -> Position:
        """A value is computed before it is assigned."""
        statement = self._statement(node)
        if _is_read(node) or not isinstance(statement, _ASSIGNMENTS):
            return _start(node)
        return statement.end_lineno or 0, statement.end_col_offset or 0

    def _statement(self, store: ast.AST) -> ast.AST:
        return next(it for it in self._ancestors(store) if not isinstance(it, ast.Tuple | ast.List | ast.Starred))

    def _is_target(self, store: ast.AST) -> bool:
        return isinstance(store, ast.Name) and isinstance(self._statement(store), ast.For | ast.AsyncFor)

    def _takes_result(self, store: ast.AST, name: str) -> bool:
        """As in `booking = await ctx.step(..., compensate=lambda: cancel(booking))`, whose compensation undoes the new value."""
        statement = self._statement(store)
        if not isinstance(statement, _ASSIGNMENTS) or not isinstance(statement.value, ast.Await):
            return False
        compensations = (it for it in getattr(statement.value.value, "keywords", ()) if it.arg == "compensate")
        return any(isinstance(node, ast.Name) and node.id == name for it in compensations for node in ast.walk(it))


def _owns(scope: ast.AST, name: str) -> bool:
    if isinstance(scope, _COMPREHENSIONS):
        return any(isinstance(it, ast.Name) and it.id == name for loop in scope.generators for it in ast.walk(loop.target))
    if not isinstance(scope, _FUNCTIONS) or any(isinstance(it, ast.Nonlocal) and name in it.names for it in _own_nodes(scope)):
        return False
    is_parameter = any(isinstance(it, ast.arg) and it.arg == name for it in ast.walk(scope.args))
    return is_parameter or not all(map(_is_read, _occurrences(scope, name)))


def _own_nodes(root: ast.AST) -> Iterator[ast.AST]:
    """Without the insides of nested functions and comprehensions."""
    for child in ast.iter_child_nodes(root):
        yield child
        if not isinstance(child, _FUNCTIONS + _COMPREHENSIONS):
            yield from _own_nodes(child)


def _occurrences(root: ast.AST, name: str) -> list[ast.AST]:
    nodes = _own_nodes(root)
    return [it for it in nodes if (isinstance(it, ast.Name) and it.id == name) or (isinstance(it, _FUNCTIONS) and getattr(it, "name", "") == name)]


def _is_read(node: ast.AST) -> bool:
    return isinstance(node, ast.Name) and isinstance(node.ctx, ast.Load)


def _start(node: ast.AST) -> Position:
    return getattr(node, "lineno", 0), getattr(node, "col_offset", 0)
