"""Evaluates an expression abstractly for `rekindle check`, on one path through a role's code. It has several outcomes if it branches, and
none if it cannot succeed.
"""

from __future__ import annotations

import ast
from collections.abc import Sequence

from . import attributes, calls, loops, operators, tasks
from .frames import Closure, Frame, Outcomes, store
from .paths import Path
from .sources import Comprehension, Definition
from .values import (
    CONTEXT,
    NONE,
    UNKNOWN,
    Instance,
    Items,
    Known,
    Many,
    Table,
    Value,
    awaited,
    members,
    object_of,
    sequence,
    shared,
    truth,
)

_MAX_COMBINATIONS = 16


def evaluate(frame: Frame, node: ast.expr | None, path: Path) -> Outcomes:
    """The outcomes of an expression. A missing one is None."""
    match node:
        case None:
            return [(path, NONE)]
        case ast.Constant():
            return [(path, Known(node.value))]
        case ast.Name():
            return [(path, frame.read(path, node.id))]
        case ast.Call():
            return calls.evaluate(frame, node, path, is_awaited=False)
        case ast.Await(value=ast.Call() as call):
            return [(after, awaited(value)) for after, value in calls.evaluate(frame, call, path, is_awaited=True)]
        case ast.Await(value=ast.IfExp() as choice):
            first, second = (ast.copy_location(ast.Await(side), side) for side in (choice.body, choice.orelse))
            return evaluate(frame, ast.IfExp(choice.test, first, second), path)
        case ast.Lambda():
            return define(frame, node, path)
        case ast.BoolOp():
            return _short_circuit(frame, node, path)
        case ast.IfExp():
            sides = zip((node.body, node.orelse), split(frame, node.test, [path]), strict=True)
            return [outcome for side, paths in sides for outcome in evaluate_on(frame, side, paths)]
        case ast.NamedExpr():
            outcomes = evaluate(frame, node.value, path)
            return [(frame.write(after, node.target.id, value), value) for after, value in outcomes]
        case ast.Yield() if frame.on_yield:
            return [(after, UNKNOWN) for after in frame.on_yield(evaluate(frame, node.value, path))]
    if isinstance(node, Comprehension):
        return loops.comprehend(frame, node, path)
    operands = [child for child in ast.iter_child_nodes(node) if isinstance(child, ast.expr)]
    return [it for after, values in evaluate_all(frame, operands, path) for it in _combine(frame, node, after, values)]


def evaluate_on(frame: Frame, node: ast.expr | None, paths: list[Path]) -> Outcomes:
    """The outcomes of an expression on several paths."""
    return [outcome for path in paths for outcome in evaluate(frame, node, path)]


def evaluate_all(frame: Frame, nodes: Sequence[ast.expr], path: Path) -> list[tuple[Path, list[Value]]]:
    """Evaluates expressions from left to right."""
    rows: list[tuple[Path, list[Value]]] = [(path, [])]
    for node in nodes:
        longer = []
        for before, values in rows:
            outcomes = evaluate(frame, node, before)
            is_data = len(outcomes) > 1 and all(after is before and not it.can_talk() for after, it in outcomes)
            if is_data and len(rows) > _MAX_COMBINATIONS:
                outcomes = [(before, UNKNOWN)]
            longer += [(after, [*values, value]) for after, value in outcomes]
        rows = longer
        frame.walk.spend(max(len(rows) - 1, 0))
    return rows


def split(frame: Frame, test: ast.expr, paths: list[Path]) -> tuple[list[Path], list[Path]]:
    """The paths on which a condition may be true, and those on which it may be false."""
    if isinstance(test, ast.UnaryOp) and isinstance(test.op, ast.Not):
        return split(frame, test.operand, paths)[::-1]
    if isinstance(test, ast.BoolOp):
        is_or = isinstance(test.op, ast.Or)
        decided: list[Path] = []
        for operand in test.values:
            true, false = split(frame, operand, paths)
            decided += true if is_or else false
            paths = false if is_or else true
        return (decided, paths) if is_or else (paths, decided)
    results = [(path, truth(value)) for path, value in evaluate_on(frame, test, paths)]
    return [path for path, it in results if it is not False], [path for path, it in results if it is not True]


def assign(frame: Frame, target: ast.expr, path: Path, value: Value) -> list[Path]:
    """Assigns a value to a variable, an attribute, an item or a tuple of those."""
    if isinstance(target, ast.Name):
        return [frame.write(path, target.id, value)]
    if isinstance(target, ast.Starred):
        return assign(frame, target.value, path, frame.release(target, [value]))
    if isinstance(target, ast.Tuple | ast.List):
        items = sequence(value)
        if items is None or len(items) != len(target.elts):
            frame.may_raise(path)
            items = (frame.release(target, [value]),) * len(target.elts)
        paths = [path]
        for part, item in zip(target.elts, items, strict=True):
            paths = [after for before in paths for after in assign(frame, part, before, item)]
        return paths
    paths = []
    operands = [child for child in ast.iter_child_nodes(target) if isinstance(child, ast.expr)]
    for after, (owner, *_) in evaluate_all(frame, operands, path):
        if isinstance(target, ast.Attribute) and isinstance(owner, Instance):
            if frame.function.name != "__init__":
                frame.walk.require_no_tasks(after, frame.place(target), f"assigns `{ast.unparse(target)}`")
            paths.append(store(after, owner, target.attr, shared(value)))
        else:
            frame.release(target, [value], f"it stores the context in `{ast.unparse(target)}`")
            frame.may_raise(after)
            paths.append(after)
    return paths


def define(frame: Frame, node: Definition, path: Path) -> Outcomes:
    """Creates a nested function."""
    function = frame.function.module.function(node)
    positional = [*node.args.posonlyargs, *node.args.args]
    pairs = [*zip(reversed(positional), reversed(node.args.defaults), strict=False)]
    pairs += [(name, it) for name, it in zip(node.args.kwonlyargs, node.args.kw_defaults, strict=True) if it]
    captured = {name: frame.read(path, name) for name in function.last_reads.keys() - function.locals}
    is_talking = any(
        name in function.talks_through if it is CONTEXT else it.can_talk() for name, it in captured.items()
    )
    # It may call a function that is defined further down.
    is_talking |= any(frame.function.definitions.get(name, 0) > node.lineno for name in captured)
    outcomes: Outcomes = []
    for after, values in evaluate_all(frame, [default for _, default in pairs], path):
        defaults = tuple((name.arg, shared(value)) for (name, _), value in zip(pairs, values, strict=True))
        can_talk = is_talking or any(value.can_talk() for value in values)
        outcomes.append((after, Closure(function, frame.scope, defaults, can_talk, frame)))
    return outcomes


def _short_circuit(frame: Frame, node: ast.BoolOp, path: Path) -> Outcomes:
    stops_at = isinstance(node.op, ast.Or)
    decided: Outcomes = []
    paths = [path]
    for operand in node.values[:-1]:
        outcomes = evaluate_on(frame, operand, paths)
        decided += [(after, value) for after, value in outcomes if truth(value) in (stops_at, None)]
        paths = [after for after, value in outcomes if truth(value) is not stops_at]
    return decided + evaluate_on(frame, node.values[-1], paths)


def _combine(frame: Frame, node: ast.expr, path: Path, values: list[Value]) -> Outcomes:
    """Finishes an expression whose operands have been evaluated."""
    if isinstance(node, ast.Attribute):
        value = attributes.read(frame, frame.place(node), path, values[0], node.attr)
        return calls.invoke(frame, node, path, value) if isinstance(value, attributes.Getter) else [(path, value)]
    if isinstance(node, ast.Subscript):
        return [(path, item) for item in _subscript(frame, node, path, *values)]
    value = _operate(frame, node, values)
    if value is UNKNOWN or isinstance(node, ast.Await):
        frame.may_raise(path)
    if isinstance(node, ast.Await):
        return [(after, value) for after in tasks.join(frame, path, path, tasks.claims_of(values[0]))]
    return [(path, value)]


def _operate(frame: Frame, node: ast.expr, values: list[Value]) -> Value:
    match node:
        case ast.Await():
            return awaited(values[0])
        case ast.Starred():
            return values[0]
        case ast.Compare(ops=[op]):
            _note_comparison(frame, node, *values)
            return operators.compare(op, *values)
        case ast.UnaryOp(op=ast.Not()):
            return UNKNOWN if truth(values[0]) is None else Known(not truth(values[0]))
        case ast.BinOp() | ast.UnaryOp():
            frame.release(node, values)
            return operators.apply(node.op, values)
        case ast.FormattedValue():
            return operators.fold(format, values) if node.conversion == -1 else UNKNOWN
        case ast.JoinedStr():
            return operators.concatenate(values)
        case ast.Tuple() | ast.List() | ast.Set() if not any(isinstance(it, ast.Starred) for it in node.elts):
            kind = tuple if isinstance(node, ast.Tuple) else list if isinstance(node, ast.List) else set
            return Items(tuple(map(shared, values)), kind)
        case ast.Dict() if None not in node.keys:
            return Table(tuple(values[: len(node.keys)]), tuple(map(shared, values[len(node.keys) :])))
    return frame.release(node, values)


def _note_comparison(frame: Frame, node: ast.Compare, left: Value, right: Value) -> None:
    comparisons, role = frame.walk.comparisons, frame.walk.role
    other = node.comparators[0]
    if isinstance(node.ops[0], ast.Eq | ast.NotEq):
        comparisons.note(frame.place(other), role, left, [right])
        comparisons.note(frame.place(node), role, right, [left])
    elif isinstance(node.ops[0], ast.In | ast.NotIn) and right.has_message():
        for member in members(right):
            comparisons.note(frame.place(node), role, member, [left])
    elif isinstance(node.ops[0], ast.In | ast.NotIn):
        is_shared = not isinstance(other, ast.Tuple | ast.List | ast.Set)
        comparisons.note(frame.place(other), role, left, members(right), is_shared)


def _subscript(frame: Frame, node: ast.Subscript, path: Path, owner: Value, key: Value) -> Sequence[Value]:
    if isinstance(owner, Table):
        frame.walk.comparisons.note(frame.place(node.slice), frame.walk.role, key, owner.keys, is_shared=True)
        found, may_miss = operators.look_up(owner, key)
        if may_miss:
            frame.may_raise(path, KeyError, is_deliberate=not found)
        return found
    items, index = sequence(owner), object_of(key)
    if items is not None and type(index) is int and -len(items) <= index < len(items):
        return [items[index]]
    frame.may_raise(path)
    if isinstance(owner, Items | Many) and (owner.has_message() or owner.can_talk()):
        return [Many(owner.values)] if isinstance(node.slice, ast.Slice) else members(owner)
    return [frame.release(node, [owner])]
