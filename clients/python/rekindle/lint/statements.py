"""Follows a role's statements for the lint. Each statement takes the paths that reach it, and returns those that continue after it."""

from __future__ import annotations

import ast
import asyncio
import sys
from importlib.util import resolve_name

from . import calls, expressions, loops, operators, patterns, tasks
from .frames import Exits, Frame, Outcomes, Raised
from .merging import merge, repeat
from .paths import Path
from .sources import bound_names
from .values import SUPPRESSOR, TASK_GROUP, UNKNOWN, Call, Claim, Instance, Known, Value, object_of, sequence, shared


def block(frame: Frame, body: list[ast.stmt], paths: list[Path], is_branch: bool = False) -> list[Path]:
    """Walks a list of statements."""
    walk = frame.walk
    for at, node in enumerate(body):
        if not paths:
            break
        paths = merge(frame, paths, frame.place(node))
        walk.reached.add(frame.place(node))
        waits = len(walk.final_waits)
        if isinstance(node, ast.Expr):
            ends_branch = is_branch and node is body[-1]
            paths = [after for path in paths for after in calls.discard(frame, node.value, path, ends_branch)]
        else:
            paths = _statement(frame, node, paths)
        if len(walk.final_waits) > waits and (following := next(filter(_has_effect, body[at + 1 :]), None)):
            walk.after_final_waits[frame.place(following)] = walk.final_waits[-1]
    return paths


def _has_effect(node: ast.stmt) -> bool:
    match node:
        case ast.Pass() | ast.Return(value=None | ast.Constant(value=None)) | ast.Raise() | ast.Assert():
            return False
    return True


def _statement(frame: Frame, node: ast.stmt, paths: list[Path]) -> list[Path]:
    match node:
        case ast.If():
            true, false = expressions.split(frame, node.test, paths)
            return block(frame, node.body, true, is_branch=True) + block(frame, node.orelse, false, is_branch=True)
        case ast.While() | ast.For() | ast.AsyncFor():
            return _loop(frame, node, paths)
        case ast.Match():
            return _match(frame, node, paths)
        case ast.Try():
            return _try(frame, node, paths)
        case ast.With() | ast.AsyncWith():
            return _with(frame, node, node.items, paths)
        case ast.Return() | ast.Raise() | ast.Break() | ast.Continue():
            _jump(frame, node, paths)
            return []
        case ast.Assert():
            true, false = expressions.split(frame, node.test, paths)
            frame.exits.raises += [Raised(path, AssertionError, path not in true) for path in false]
            return true
        case ast.Pass() | ast.Global() | ast.Nonlocal() | ast.AnnAssign(value=None):
            return paths
    if sys.version_info >= (3, 11) and isinstance(node, ast.TryStar):
        return _try(frame, ast.Try(node.body, node.handlers, node.orelse, node.finalbody), paths)
    return [after for path in paths for after in _bind(frame, node, path)]


def _jump(frame: Frame, node: ast.Return | ast.Raise | ast.Break | ast.Continue, paths: list[Path]) -> None:
    if isinstance(node, ast.Return):
        outcomes = expressions.evaluate_on(frame, node.value, paths)
        frame.exits.returns += [(path, value, frame.place(node)) for path, value in outcomes]
    elif isinstance(node, ast.Raise):
        name = node.exc.func if isinstance(node.exc, ast.Call) else node.exc
        for path, _ in expressions.evaluate_on(frame, node.exc, paths):
            classes = _classes(frame, name, path) if isinstance(name, ast.Name | ast.Attribute) else None
            frame.may_raise(path, classes[0] if classes else None, is_deliberate=True)
    else:
        (frame.exits.breaks if isinstance(node, ast.Break) else frame.exits.continues).extend(paths)


def _bind(frame: Frame, node: ast.stmt, path: Path) -> list[Path]:
    """The statements that assign variables."""
    match node:
        case ast.Assign() | ast.AnnAssign():
            targets = node.targets if isinstance(node, ast.Assign) else [node.target]
            outcomes = expressions.evaluate(frame, node.value, path)
            if len(targets) > 1:
                outcomes = [(after, shared(value)) for after, value in outcomes]
            for target in targets:
                outcomes = [(end, it) for after, it in outcomes for end in expressions.assign(frame, target, after, it)]
            return [after for after, _ in outcomes]
        case ast.AugAssign():
            return _augment(frame, node, path)
        case ast.FunctionDef() | ast.AsyncFunctionDef():
            outcomes = expressions.define(frame, node, path)
            for decorator in reversed(node.decorator_list):
                outcomes = [
                    outcome
                    for before, function in outcomes
                    for after, wrapper in expressions.evaluate(frame, decorator, before)
                    for outcome in calls.invoke(frame, decorator, after, Call(wrapper, (function,)))
                ]
            return [frame.write(after, node.name, function) for after, function in outcomes]
        case ast.Import() | ast.ImportFrom():
            frame.may_raise(path)
            for alias in node.names:
                path = frame.write(path, bound_names(alias)[0], _imported(frame, node, alias))
            return [path]
    used = [it for it in ast.walk(node) if isinstance(it, ast.Name)]
    frame.release(node, [frame.read(path, it.id) for it in used if isinstance(it.ctx, ast.Load)])
    frame.may_raise(path)
    for name in bound_names(node):
        path = frame.write(path, name, UNKNOWN)
    return [path]


def _augment(frame: Frame, node: ast.AugAssign, path: Path) -> list[Path]:
    paths = []
    # The target's own operands may receive, so they are evaluated only once.
    old = frame.read(path, node.target.id) if isinstance(node.target, ast.Name) else UNKNOWN
    for after, operand in expressions.evaluate(frame, node.value, path):
        frame.release(node, [old, operand])
        frame.may_raise(after)
        paths += expressions.assign(frame, node.target, after, operators.apply(node.op, [old, operand]))
    return paths


def _imported(frame: Frame, node: ast.Import | ast.ImportFrom, alias: ast.alias) -> Value:
    """The lint imports nothing, so it knows only the modules that the app has loaded."""
    if isinstance(node, ast.Import):
        module = sys.modules.get(alias.name if alias.asname else bound_names(alias)[0])
        return Known(module) if module else UNKNOWN
    try:
        name = resolve_name("." * node.level + (node.module or ""), frame.package)
        return frame.constant(alias.name, vars(sys.modules[name])[alias.name])
    except (ImportError, KeyError):
        return UNKNOWN


def _loop(frame: Frame, node: ast.While | ast.For | ast.AsyncFor, paths: list[Path]) -> list[Path]:
    outer = frame.exits
    own = frame.exits = Exits(outer.raises, outer.returns)
    finished: list[Path] = []

    def run_body(starts: list[Path]) -> list[Path]:
        ends = block(frame, node.body, starts) + own.continues
        own.continues.clear()
        return ends

    if isinstance(node, ast.While):

        def iteration(heads: list[Path]) -> list[Path]:
            true, false = expressions.split(frame, node.test, heads)
            finished.extend(false)
            return run_body(true)

        repeat(frame.walk, paths, iteration)
    else:

        def for_member(outcomes: Outcomes) -> list[Path]:
            return run_body([path for it in outcomes for path in expressions.assign(frame, node.target, *it)])

        finished = loops.iterate(frame, node.iter, paths, for_member)
    frame.exits = outer
    return block(frame, node.orelse, finished, is_branch=True) + own.breaks


def _match(frame: Frame, node: ast.Match, paths: list[Path]) -> list[Path]:
    unmatched = expressions.evaluate_on(frame, node.subject, paths)
    ends = []
    for case in node.cases:
        candidates, unmatched = unmatched, []
        entering = []
        for path, subject in candidates:
            bound, result = patterns.match(frame, case.pattern, path, subject)
            if result is not True:
                unmatched.append((path, subject))
            if result is not False:
                true, false = expressions.split(frame, case.guard, [bound]) if case.guard else ([bound], [])
                entering += true
                unmatched += [(after, subject) for after in false if result or after.point != path.point]
        ends += block(frame, case.body, entering, is_branch=True)
    return ends + [path for path, _ in unmatched]


def _try(frame: Frame, node: ast.Try, paths: list[Path]) -> list[Path]:
    outer = frame.exits
    own = frame.exits = Exits()
    paths = block(frame, node.body, paths)
    uncaught, own.raises = _distinct(own.raises), []
    paths = block(frame, node.orelse, paths)
    interrupted = [raised.path for raised in uncaught] if frame.walk.interleaving else []
    for handler in node.handlers:
        for path in interrupted:
            if handler.type and asyncio.CancelledError in (_classes(frame, handler.type, path) or ()):
                frame.walk.require_no_tasks(path, frame.place(handler.type), "handles a cancellation")
        verdicts = [(raised, _catches(frame, handler, raised)) for raised in uncaught]
        uncaught = [raised for raised, verdict in verdicts if verdict is not True]
        caught = [raised.path for raised, verdict in verdicts if verdict is not False]
        if handler.name:
            caught = [frame.write(path, handler.name, UNKNOWN) for path in caught]
        paths = paths + block(frame, handler.body, caught, is_branch=True)
    frame.exits = outer

    paths = block(frame, node.finalbody, paths)
    outer.breaks.extend(block(frame, node.finalbody, own.breaks))
    outer.continues.extend(block(frame, node.finalbody, own.continues))
    for path, value, place in own.returns:
        outer.returns.extend([(after, value, place) for after in block(frame, node.finalbody, [path])])
    for raised in _distinct(uncaught + own.raises):
        outer.raises.extend([raised._replace(path=after) for after in block(frame, node.finalbody, [raised.path])])
    return paths


def _distinct(raises: list[Raised]) -> list[Raised]:
    return list({(id(it.path), it.cls, it.is_deliberate): it for it in raises}.values())


def _catches(frame: Frame, handler: ast.ExceptHandler, raised: Raised) -> bool | None:
    classes = _classes(frame, handler.type, raised.path) if handler.type else [BaseException]
    if classes is None:
        return None
    if any(issubclass(raised.cls or Exception, cls) for cls in classes):
        return True
    # A cancelled role need not finish the protocol, so its handler is not walked.
    return None if raised.cls is None and any(issubclass(cls, Exception) for cls in classes) else False


def _classes(frame: Frame, node: ast.expr, path: Path) -> list[type] | None:
    values = [value for _, value in expressions.evaluate(frame, node, path)]
    classes = [object_of(member) for value in values for member in sequence(value) or [value]]
    return classes if len(values) == 1 and all(isinstance(cls, type) for cls in classes) else None


def _with(frame: Frame, node: ast.With | ast.AsyncWith, items: list[ast.withitem], paths: list[Path]) -> list[Path]:
    if not items:
        return block(frame, node.body, paths)
    item = items[0]
    managers = expressions.evaluate_on(frame, item.context_expr, paths)
    is_group = all(manager is TASK_GROUP for _, manager in managers)
    entered = []
    for path, manager in managers:
        frame.release(node, [manager], "a context manager may send or receive")
        value = manager if is_group or isinstance(manager, Instance) else UNKNOWN
        entered += expressions.assign(frame, item.optional_vars, path, value) if item.optional_vars else [path]
    earlier = len(frame.exits.raises)
    ends = _with(frame, node, items[1:], entered)
    if not is_group:
        # Any manager may suppress an exception. To assume that of every operation would hide most mistakes.
        suppresses = any(manager is SUPPRESSOR for _, manager in managers)
        ends = ends + [it.path for it in _distinct(frame.exits.raises[earlier:]) if suppresses or it.is_deliberate]
    elif not any(path.doubt for path in entered):
        ends = [end for path in ends for end in _leave_group(frame, node, item, entered[0], path)]
    for path in ends:
        frame.may_raise(path)
    return ends


def _leave_group(frame: Frame, node: ast.stmt, item: ast.withitem, start: Path, path: Path) -> list[Path]:
    """Waits for the tasks of a group. One that the code keeps in a variable may have been cancelled instead."""
    places = set()
    for statement in ast.walk(node):
        match statement, item.optional_vars:
            case ast.Expr(ast.Call(ast.Attribute(ast.Name(owner), "create_task"), [first])), ast.Name(group):
                if owner == group:
                    places.add(frame.place(first))
    claims = [Claim(task.script) for task in path.tasks if task.script.place in places]
    return tasks.join(frame, start, calls.join_tasks(path), claims)
