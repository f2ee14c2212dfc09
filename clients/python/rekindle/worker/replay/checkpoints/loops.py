"""Tells from the source code whether a restored role reaches a line on its way back to its checkpoint, or after it."""

from __future__ import annotations

import ast
import linecache
import os
from collections.abc import Sequence
from enum import Enum, auto
from functools import lru_cache
from typing import NamedTuple

Site = tuple[tuple[str, str, int], ...]
"""The file, function and line of each of the app's frames, outermost first."""

_Loop = ast.For | ast.AsyncFor | ast.While


class Order(Enum):
    """Where a line is, seen from a checkpoint."""

    BEFORE = auto()
    """Earlier, and in no loop with it."""
    OUTER = auto()
    """Earlier in a loop around the checkpoint's own."""
    LEADING = auto()
    """Runs in each round, before the checkpoint at the head of that round."""
    AFTER = auto()
    """The role has passed the checkpoint when it gets here."""


class Stop(NamedTuple):
    """The call that saved a checkpoint."""

    site: Site
    loop: tuple[int, int] | None
    """The frame and the line of the innermost loop around it."""
    is_head: bool
    """Each round of that loop makes this call before it awaits anything else."""


def portable(site: Site) -> Site:
    """Leaves out the directories, which differ between hosts."""
    return tuple((os.path.basename(file), function, line) for file, function, line in site)


@lru_cache(maxsize=256)
def stop_at(site: Site) -> Stop:
    """Describes a call of `ctx.checkpoint`."""
    for depth, (file, _, line) in reversed(list(enumerate(site))):
        if loops := _loops_around(file, line):
            body = loops[-1].body
            at = _statement_at(body, line)
            is_head = at is not None and not _has(body[:at], ast.Await, ast.Continue) and _has(body[at + 1 :], ast.Await)
            return Stop(portable(site), (depth, loops[-1].lineno), is_head)
    return Stop(portable(site), None, False)


def order(site: Site, stop: Stop) -> Order | None:
    """Returns None if that is unknown, for example for a line in another task."""
    common: list[tuple[int, _Loop]] = []
    for depth, ((file, function, line), (stop_file, stop_function, stop_line)) in enumerate(zip(site, stop.site)):
        if (os.path.basename(file), function) != (stop_file, stop_function) or _loops(file) is None:
            return None
        common += [(depth, loop) for loop in _loops_around(file, line) if loop in _loops_around(file, stop_line)]
        if line != stop_line:
            break
    else:
        return Order.AFTER
    if line > stop_line:
        return Order.AFTER
    if not common:
        return Order.BEFORE
    depth, loop = common[-1]
    if (depth, loop.lineno) != stop.loop:
        return Order.OUTER
    return Order.LEADING if stop.is_head and _statement_at(loop.body, site[depth][2]) is not None else Order.AFTER


def _statement_at(body: Sequence[ast.stmt], line: int) -> int | None:
    """The index of the simple statement that covers the line."""
    simple = (at for at, it in enumerate(body) if not hasattr(it, "body") and not hasattr(it, "cases"))
    return next((at for at in simple if body[at].lineno <= line <= (body[at].end_lineno or 0)), None)


def _has(statements: Sequence[ast.stmt], *kinds: type) -> bool:
    return any(isinstance(node, kinds) for statement in statements for node in ast.walk(statement))


@lru_cache(maxsize=1024)
def _loops_around(file: str, line: int) -> list[_Loop]:
    """Outermost first. The header of a `for` runs once, so it is outside."""
    return [
        loop
        for loop in _loops(file) or ()
        if (loop if isinstance(loop, ast.While) else loop.body[0]).lineno <= line <= (loop.body[-1].end_lineno or 0)
    ]


@lru_cache(maxsize=None)
def _loops(file: str) -> list[_Loop] | None:
    try:
        tree = ast.parse("".join(linecache.getlines(file)))
    except (SyntaxError, ValueError):
        return None
    return [node for node in ast.walk(tree) if isinstance(node, _Loop)] if tree.body else None
