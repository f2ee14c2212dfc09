"""Follows the `for` statements and comprehensions in the role code that `rekindle check` analyzes."""

from __future__ import annotations

import ast
from dataclasses import replace

from . import calls, expressions, tasks
from .findings import Place
from .frames import Body, Frame, Outcomes
from .merging import merge, repeat
from .messages import Exchange
from .paths import Path
from .sources import Comprehension, bound_names
from .values import (
    ENDLESS,
    NONE,
    UNKNOWN,
    Call,
    Items,
    Known,
    Many,
    Method,
    Received,
    Stream,
    Table,
    Value,
    members,
    sequence,
    shared,
    text_of,
)

_MAX_UNROLLED = 8


def unroll_limit(frame: Frame) -> int:
    """The most iterations that are walked one by one. A loop over the members of a family always is."""
    return max([_MAX_UNROLLED, *map(len, frame.walk.machine.families.values())])


def iterate(frame: Frame, node: ast.expr, paths: list[Path], body: Body) -> list[Path]:
    """Runs `body` for the members of an iterable. Returns the paths on which they have run out."""
    by_iterable: dict[Value, list[Path]] = {}
    for path, iterable in expressions.evaluate_on(frame, node, paths):
        by_iterable.setdefault(iterable, []).append(path)
    return [end for iterable, starts in by_iterable.items() for end in _over(frame, node, iterable, starts, body)]


def _over(frame: Frame, node: ast.expr, iterable: Value, paths: list[Path], body: Body) -> list[Path]:
    if isinstance(iterable, Stream) and isinstance(iterable.call.function, Method):
        if iterable.call.function.name == "messages":
            return _messages(frame, frame.place(node), iterable.call, paths, body)
        exchange = Exchange(frame, frame.place(node), iterable.call)
        return [end for path in paths for end in exchange.collect(path, body)]
    if isinstance(iterable, Stream):
        return [end for path in paths for end, _ in calls.inline(frame, node, path, iterable.call, body)]
    if (items := sequence(iterable, unroll_limit(frame))) is not None:
        for item in items:
            paths = body([(path, item) for path in paths])
        return paths
    if not isinstance(iterable, Items | Many | Table):
        frame.release(node, [iterable])
    options = members(iterable)
    if not (iterable.has_message() or iterable.can_talk()) and len(options) > _MAX_UNROLLED:
        options = (UNKNOWN,)
    finished: list[Path] = []

    def iteration(heads: list[Path]) -> list[Path]:
        finished.extend(heads)
        for head in heads:
            frame.may_raise(head)
        return body([(head, option) for head in heads for option in options])

    repeat(frame.walk, paths, iteration)
    return [] if iterable is ENDLESS else finished


def _messages(frame: Frame, place: Place, call: Call, paths: list[Path], body: Body) -> list[Path]:
    """A loop over `ctx.messages`. Returns the paths that have received the label `until`."""
    exchange, until = Exchange(frame, place, call), call.argument(None, "until")
    finished: list[Path] = []

    def iteration(heads: list[Path]) -> list[Path]:
        yielded: Outcomes = []
        states = (state for head in heads for state in tasks.progress(frame, head))
        for after, message in (outcome for state in states for outcome in exchange.receive(state)):
            label = message.label if isinstance(message, Received) else UNKNOWN
            frame.walk.comparisons.note(place, frame.walk.role, label, [until])
            is_known = isinstance(until, Known) and isinstance(label, Known)
            if until != NONE and (not is_known or text_of(label) == text_of(until)):
                finished.append(after)
            if not is_known or text_of(label) != text_of(until):
                yielded.append((after, message))
        return body(yielded)

    repeat(frame.walk, paths, iteration)
    return finished


def comprehend(frame: Frame, node: Comprehension, path: Path) -> Outcomes:
    """Evaluates a comprehension. A generator expression is treated as if it were read at once."""
    names = frozenset(name for it in node.generators for part in ast.walk(it.target) for name in bound_names(part))
    inner = replace(frame, scope=(*frame.scope, frame.place(node)), locals=names, outer=frame)
    parts = [node.key, node.value] if isinstance(node, ast.DictComp) else [node.elt]
    results: list[Value] = []

    def run(depth: int, paths: list[Path]) -> list[Path]:
        if depth == len(node.generators):
            starts = merge(inner, paths, frame.place(node))
            rows = [row for start in starts for row in expressions.evaluate_all(inner, parts, start)]
            results.extend(shared(values[-1]) for _, values in rows)
            return [after for after, _ in rows]
        generator = node.generators[depth]

        def body(outcomes: Outcomes) -> list[Path]:
            kept = [after for it in outcomes for after in expressions.assign(inner, generator.target, *it)]
            skipped: list[Path] = []
            for condition in generator.ifs:
                kept, rejected = expressions.split(inner, condition, kept)
                skipped += rejected
            ends = skipped + run(depth + 1, kept)
            return merge(inner, ends if depth else list(map(inner.leave, ends)), frame.place(node))

        return iterate(inner if depth else frame, generator.iter, paths, body)

    ends = run(0, [path])
    if isinstance(node, ast.DictComp):
        value = frame.release(node, results)
    else:
        value = Many(tuple(dict.fromkeys(results)), tasks.collected(frame, frame.place(node), path, results))
    return [(end, value) for end in ends]
