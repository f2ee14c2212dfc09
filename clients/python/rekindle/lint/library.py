"""Models what calls of the SDK, asyncio and the built-in types do, so that `rekindle check` can follow a role without running it."""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import logging
import os
import sys
import typing
from types import FunctionType

from .. import steps
from ..message import family_of, names_several
from . import functions, operators, tasks
from .findings import Place
from .frames import Frame, Outcomes
from .messages import Exchange
from .paths import Path
from .values import (
    CONTEXT,
    ENDLESS,
    MESSAGE_CALLS,
    NONE,
    STREAM_CALLS,
    SUPPRESSOR,
    TASK_GROUP,
    UNKNOWN,
    Call,
    Items,
    Known,
    Many,
    Method,
    Pending,
    Prefixed,
    Stream,
    Table,
    Value,
    awaited,
    object_of,
    text_of,
)

_AI_PACKAGES = frozenset({"rekindle.pydantic_ai", "rekindle.openai_agents", "rekindle.langgraph"})


def is_one_of(value: Value, *objects: object) -> bool:
    """Compares by identity, which runs no `__eq__` of the app."""
    return any(object_of(value) is it for it in objects)


def awaits_argument(callee: Value) -> bool:
    """Whether a call runs the coroutine that it is given to its end, with nothing beside it."""
    return is_one_of(callee, asyncio.wait_for) or is_cleanup(callee)


def is_cleanup(callee: Value) -> bool:
    """Whether it is `ctx.cleanup`."""
    return isinstance(callee, Method) and callee.owner is CONTEXT and callee.name == "cleanup"


def is_logging(callee: Value) -> bool:
    """Whether a function only prints its arguments."""
    function = object_of(callee)
    return function is print or (type(function) is FunctionType and function.__module__ == logging.__name__)


def is_step(callee: Value) -> bool:
    """Whether a function has `@rekindle.step`. A step cannot send or receive."""
    return type(function := object_of(callee)) is FunctionType and function.__globals__ is vars(steps)


def is_expected_to_return(callee: Value) -> bool:
    """Whether the purpose of a call is known not to be an exception."""
    return isinstance(callee, Method) or is_logging(callee) or is_step(callee)


def has_ai_agents(frame: Frame) -> bool:
    """Whether the app uses an integration that sends the role's messages without being given the context."""
    return not _AI_PACKAGES.isdisjoint(frame.function.module.imports) or any(it in sys.modules for it in _AI_PACKAGES)


def model(frame: Frame, place: Place, path: Path, call: Call) -> Outcomes | None:
    """The outcomes of a call, or None if it has no model."""
    callee = call.function
    if isinstance(callee, Method) and callee.owner is CONTEXT:
        return _context(frame, place, path, call, callee.name)
    if is_step(callee):
        return _wait(frame, path, [callee])
    if is_one_of(callee, sys.exit, os._exit, os.abort, getattr(typing, "assert_never", sys.exit)):
        frame.walk.graph.end(path)
        return []
    if is_one_of(callee, contextlib.suppress):
        return [(path, SUPPRESSOR)]
    if is_one_of(callee, itertools.count):
        return [(path, ENDLESS)]
    if is_logging(callee):
        return [(path, NONE)]
    values = _method(frame, place, call, callee) if isinstance(callee, Method) else _tasks(call)
    if values is None:
        return None
    frame.may_raise(path)
    return [(path, value) for value in values]


def _context(frame: Frame, place: Place, path: Path, call: Call, name: str) -> Outcomes:
    if name in STREAM_CALLS:
        return [(path, Stream(call))]
    if name == "ask":
        return _ask(frame, place, path, call)
    if name in MESSAGE_CALLS:
        exchange = getattr(Exchange(frame, place, call), name)
        return [(after, Pending(value)) for state in tasks.progress(frame, path) for after, value in exchange(state)]
    if name == "cleanup":
        frame.may_raise(path)
        return [(path, call.argument(0, "work", UNKNOWN))]
    if name == "checkpoint":
        frame.walk.graph.note_checkpoint(path)
    if name == "patched" and (patch := text_of(call.argument(0, "name"))) in frame.walk.machine.patches:
        return [(path, Pending(Known(frame.walk.machine.patches[patch])))]
    if name == "size":
        machine = frame.walk.machine
        family = text_of(call.argument(0, "family", Known(machine.name)))
        members = machine.families.get(family_of(family or ""))
        return [(path, Known(len(members)) if members else UNKNOWN)]
    if name in ("sleep", "signal") and frame.walk.machine.has_fallback(path.cursor):
        # The role may be waiting for the runtime to take that branch.
        path = path._replace(may_be_late=True)
    return _wait(frame, path, [call.argument(1, "function")] if name == "step" else [])


def _ask(frame: Frame, place: Place, path: Path, call: Call) -> Outcomes:
    to, families = call.argument(0, "to"), frame.walk.machine.families
    name = text_of(to)
    if name is None and families and not isinstance(to, Prefixed):
        path = frame.walk.doubt(path, place, "the receiver of `ctx.ask` is computed, and may be a family")
    is_several = names_several(to.prefix if isinstance(to, Prefixed) else name or "", families)
    reply = Call(call.function, (to, call.argument(3, "type")))
    sent = _context(frame, place, path, call, "send")
    return [
        it for after, _ in sent for it in _context(frame, place, after, reply, "gather" if is_several else "receive")
    ]


def _wait(frame: Frame, path: Path, step_functions: list[Value]) -> Outcomes:
    targets = (functions.resolve(function, frame.walk.entry.file) for function in step_functions)
    always_raises = any(target and target.function.always_raises for target in targets)
    frame.may_raise(path, is_deliberate=always_raises)
    return [] if always_raises else [(path, UNKNOWN)]


def _tasks(call: Call) -> list[Value] | None:
    if is_one_of(call.function, getattr(asyncio, "TaskGroup", TASK_GROUP)):
        return [TASK_GROUP]
    if is_one_of(call.function, asyncio.create_task, asyncio.ensure_future, asyncio.wait_for, asyncio.shield):
        return [call.argument(0, "", UNKNOWN)]
    if is_one_of(call.function, asyncio.gather) and not call.keywords:
        claims = sum(map(tasks.claims_of, call.arguments), call.claims)
        if call.is_complete:
            return [Pending(Items(tuple(map(awaited, call.arguments)), list), claims)]
        return [Pending(Many(tuple(map(awaited, call.arguments + call.spread))), claims)]
    return None


def _method(frame: Frame, place: Place, call: Call, method: Method) -> list[Value] | None:
    owner, name = method.owner, method.name
    if owner is TASK_GROUP and name == "create_task":
        return [call.argument(0, "coro")]
    if isinstance(owner, Pending) and name == "result":
        return [owner.result]
    if (text := text_of(owner)) is not None and call.is_complete and not call.keywords:
        return [operators.fold(getattr(text, name), call.arguments)]
    if not isinstance(owner, Table):
        return None
    if name == "get":
        key = call.argument(0, "key")
        frame.walk.comparisons.note(place, frame.walk.role, key, owner.keys, is_shared=True)
        found, may_miss = operators.look_up(owner, key)
        return [*found, call.argument(1, "default")] if may_miss else found
    pairs = tuple(map(Items, zip(owner.keys, owner.values, strict=True)))
    views = {"keys": owner.keys, "values": owner.values, "items": pairs}
    return [Items(views[name])] if name in views else None
