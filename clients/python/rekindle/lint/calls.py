"""Follows a function call in the role code that `rekindle check` analyzes: into the app's own helpers, and past other functions.

A coroutine is walked where it is created. Unless it is awaited there, that is only one of its possible orders, so the
path is in doubt until the coroutine is known to have finished. If that order fails, `tasks.py` tries all others.
"""

from __future__ import annotations

import ast
import asyncio
import dataclasses
import inspect
from typing import Any

from ..errors import Timeout
from . import attributes, expressions, functions, library, loops, operators, statements, tasks
from .findings import Finding, Place
from .frames import Body, Closure, Frame, Outcomes, store
from .functions import Target
from .paths import Path
from .values import (
    CONTEXT,
    MESSAGE_CALLS,
    NONE,
    STREAM_CALLS,
    UNKNOWN,
    Call,
    Claim,
    Instance,
    Known,
    Many,
    Method,
    Opaque,
    Pending,
    Stream,
    Table,
    Value,
    members,
    object_of,
    sequence,
    shared,
    text_of,
)

CONCURRENT = "several of its tasks send or receive, and their order matters"


def evaluate(frame: Frame, node: ast.Call, path: Path, is_awaited: bool) -> Outcomes:
    """The outcomes of a call expression."""
    return [
        it for after, call in _operands(frame, node, path) for it in _run(frame, node, path, after, call, is_awaited)
    ]


def discard(frame: Frame, node: ast.expr, path: Path, ends_branch: bool) -> list[Path]:
    """Walks an expression statement."""
    inner = node.value if isinstance(node, ast.Await) else node
    if not isinstance(inner, ast.Call):
        return [after for after, _ in expressions.evaluate(frame, node, path)]
    paths = []
    for before, call in _operands(frame, inner, path):
        messages = frame.walk.messages
        is_coroutine = _is_talking_coroutine(frame, call)
        paths += [after for after, _ in _run(frame, inner, path, before, call, inner is not node or is_coroutine)]
        if inner is node and is_coroutine and frame.walk.messages > messages:
            problem = f"role `{frame.walk.role}` never awaits `{ast.unparse(inner.func)}`, so the call does nothing"
            frame.walk.mistakes.append(Finding(frame.place(node), problem, "put `await` before it"))
        if ends_branch and not (is_coroutine or library.is_expected_to_return(call.function)):
            # The branch may exist in order to fail, as with `response.raise_for_status()`.
            frame.may_raise(before, is_deliberate=True)
    return paths


def join_tasks(path: Path) -> Path:
    """Notes that the role's tasks have finished."""
    return path._replace(doubt=None) if path.doubt and path.doubt.message == CONCURRENT else path


def _operands(frame: Frame, node: ast.Call, path: Path) -> list[tuple[Path, Call]]:
    nodes = [node.func, *node.args, *(keyword.value for keyword in node.keywords)]
    return [(after, _assemble(frame, node, values)) for after, values in expressions.evaluate_all(frame, nodes, path)]


def _assemble(frame: Frame, node: ast.Call, values: list[Value]) -> Call:
    arguments: list[Value] = []
    keywords: list[tuple[str, Value]] = []
    spread: list[Value] = []
    claims: list[Claim] = []
    for argument, value in zip(node.args, values[1:], strict=False):
        items = sequence(value) if isinstance(argument, ast.Starred) else (value,)
        if items is None or spread:
            frame.release(node, [value])
            spread += members(value) if items is None else items
            claims += value.claims if isinstance(value, Many) else tasks.claims_of(value)
        else:
            arguments += items
    for keyword, value in zip(node.keywords, values[1 + len(node.args) :], strict=True):
        if keyword.arg:
            keywords.append((keyword.arg, value))
        elif isinstance(value, Table) and all(map(text_of, value.keys)):
            keywords += zip(map(object_of, value.keys), value.values, strict=True)
        else:
            spread.append(frame.release(node, [value]))
    return functions.flatten(Call(values[0], tuple(arguments), tuple(keywords), tuple(spread), tuple(claims)))


def _run(frame: Frame, node: ast.Call, start: Path, path: Path, call: Call, is_awaited: bool) -> Outcomes:
    """`start` is the path before the arguments were evaluated."""
    if library.is_cleanup(call.function) and (work := call.argument(0, "work", UNKNOWN)).can_talk():
        # A coroutine has been walked already, so this is a function.
        call = functions.flatten(Call(work))
    if not is_awaited and _is_talking_coroutine(frame, call):
        return _spawn(frame, node, path, call)
    outcomes = invoke(frame, node, path, call)
    if isinstance(call.function, Method) and call.function.name == "result":
        claims = tasks.claims_of(call.function.owner)
        outcomes = [(end, it) for after, it in outcomes for end in tasks.join(frame, start, after, claims)]
    if is_awaited:
        outcomes = [(end, it) for after, it in outcomes for end in tasks.join(frame, start, after, tasks.claims_of(it))]
    if not is_awaited or start.doubt:
        return outcomes
    # A plain helper may return a coroutine for its caller to await.
    target = _target(frame, call) if call.can_talk() else None
    is_joining = library.is_one_of(call.function, asyncio.gather) or library.awaits_argument(call.function)
    if is_joining or (target and not target.function.is_async):
        return [(join_tasks(after), value) for after, value in outcomes]
    return outcomes


def _spawn(frame: Frame, node: ast.Call, path: Path, call: Call) -> Outcomes:
    messages, earlier = frame.walk.messages, len(frame.exits.raises)
    if frame.walk.is_in_task:
        frame.may_raise(path, Timeout)
        outcomes = invoke(frame, node, path, call)
        if frame.walk.messages > messages and not _is_waited_for(frame, node, path):
            frame.walk.lose(frame.place(node), "one of its tasks starts further tasks that send or receive")
        return outcomes
    if mode := frame.walk.interleaving:
        return tasks.start(frame, frame.place(node), path, mode, lambda first: invoke(frame, node, first, call))
    outcomes = invoke(frame, node, frame.walk.doubt(path, frame.place(node), CONCURRENT), call)
    # A task's exception reaches the role later, if at all.
    outcomes += [(raised.path, UNKNOWN) for raised in frame.exits.raises[earlier:] if raised.is_deliberate]
    frame.may_raise(path, Timeout)
    if frame.walk.messages == messages and not path.doubt:
        return [(join_tasks(after), value) for after, value in outcomes]
    return outcomes


def _is_waited_for(frame: Frame, node: ast.Call, path: Path) -> bool:
    """Whether the coroutine stands in `await asyncio.wait_for(...)` or the like, so that nothing runs beside it."""
    for outer in ast.walk(frame.function.node):
        match outer:
            case ast.Await(ast.Call(ast.Name() | ast.Attribute(ast.Name()) as callee, [first, *_])) if first is node:
                return all(library.awaits_argument(it) for _, it in expressions.evaluate(frame, callee, path))
    return False


def _target(frame: Frame, call: Call) -> Target | None:
    return None if library.is_step(call.function) else functions.resolve(call.function, frame.walk.entry.file)


def _is_talking_coroutine(frame: Frame, call: Call) -> bool:
    if isinstance(call.function, Method):
        return call.function.owner is CONTEXT and call.function.name in MESSAGE_CALLS - STREAM_CALLS
    target = _target(frame, call) if call.can_talk() else None
    return target is not None and target.function.is_async and not target.function.is_generator


def invoke(frame: Frame, node: ast.expr, path: Path, call: Call) -> Outcomes:
    """The outcomes of a call whose arguments have been evaluated."""
    call, place = functions.flatten(call), frame.place(node)
    if (outcomes := library.model(frame, place, path, call)) is not None:
        return outcomes
    if (value := operators.built_in(call, loops.unroll_limit(frame))) is not None:
        if not isinstance(value, Known):
            frame.may_raise(path)
        return [(path, value)]
    if (value := attributes.reflect(frame, place, path, call)) is not None:
        return [(path, value)]
    if isinstance(cls := object_of(call.function), type):
        return _construct(frame, node, path, call, cls)
    if (target := _target(frame, call)) is None:
        return _skip(frame, node, path, call)
    function = target.function
    if function.is_generator:
        if not target.may_talk(call):
            return _skip(frame, node, path, Call(UNKNOWN))
        if target.is_wrapped or not function.is_async:
            return _skip(frame, node, path, call)
        return [(path, Stream(call))]
    if call.can_talk() or call.has_message() or function.always_raises or function.returns_text:
        outcomes = inline(frame, node, path, call)
        return [(after, Pending(value)) for after, value in outcomes] if function.is_async else outcomes
    return _skip(frame, node, path, call)


def _skip(frame: Frame, node: ast.expr, path: Path, call: Call) -> Outcomes:
    """Passes a call without walking its code."""
    if call.can_talk():
        name = ast.unparse(node.func if isinstance(node, ast.Call) else node)
        frame.walk.lose(frame.place(node), f"it passes the context to `{name}`, which the check cannot follow")
    if node in frame.function.suspensions and library.has_ai_agents(frame):
        path = frame.walk.doubt(path, frame.place(node), "an AI agent may send or receive for it in this call")
    frame.may_raise(path)
    return [(path, UNKNOWN)]


def inline(frame: Frame, node: ast.expr, path: Path, call: Call, on_yield: Body | None = None) -> Outcomes:
    """Walks the body of a helper."""
    place, target = frame.place(node), _target(frame, call)
    if target is None:
        return _skip(frame, node, path, call)
    function = target.function
    if (place, function) in frame.callers:
        frame.release(node, [call], f"`{function.name}` is recursive")
        return _skip(frame, node, path, call)
    scope, callers = (*frame.scope, place), (*frame.callers, (place, function))
    inner = Frame(frame.walk, function, scope, function.locals, target.outer, callers, on_yield=on_yield)
    returns = enter(inner, path, target.bind(call))
    frame.exits.raises += [raised._replace(path=inner.leave(raised.path)) for raised in inner.exits.raises]
    return [(after if _is_captured(inner, after, value) else inner.leave(after), value) for after, value, _ in returns]


def enter(frame: Frame, path: Path, arguments: dict[str, Value]) -> list[tuple[Path, Value, Place]]:
    """Walks a function from its start. Returns each path that returns, with the value and the place."""
    for name, value in arguments.items():
        path = frame.write(path, name, value)
    ends = statements.block(frame, frame.function.body, [path])
    return frame.exits.returns + [(after, NONE, frame.end) for after in ends]


def _is_captured(frame: Frame, path: Path, result: Value) -> bool:
    """Whether a nested function outlives the call, and still needs its variables."""
    values = [result, *(value for (scope, _), value in path.variables.items() if scope != frame.scope)]
    for value in values:
        if isinstance(value, Closure) and value.scope[: len(frame.scope)] == frame.scope:
            return True
        values.extend(value.parts())
    return False


def _construct(frame: Frame, node: ast.expr, path: Path, call: Call, cls: Any) -> Outcomes:
    if not call.can_talk():
        frame.may_raise(path)
        return [(path, Opaque(cls) if cls.__new__ is object.__new__ else UNKNOWN)]
    names = tuple(part for part in call.parts() if text_of(part) is not None or type(object_of(part)) is int)
    instance = Instance(cls, (frame.scope, frame.place(node), names))
    path = path._replace(variables={key: value for key, value in path.variables.items() if key[0] != instance})
    initializer = Call(Known(inspect.getattr_static(cls, "__init__")), (instance,))
    setup = functions.flatten(dataclasses.replace(call, function=initializer))
    if _target(frame, setup) is None:
        if not dataclasses.is_dataclass(cls) and not hasattr(cls, "_fields"):
            return _skip(frame, node, path, call)
        for name, value in (*zip(getattr(cls, "__match_args__", ()), call.arguments, strict=False), *call.keywords):
            path = store(path, instance, name, shared(value))
        if (hook := inspect.getattr_static(cls, "__post_init__", None)) is None:
            return [(path, instance)]
        setup = Call(Known(hook), (instance,))
    return [(after, instance) for after, _ in inline(frame, node, path, setup)]
