"""Tells from the source code whether a restored role reaches a line on its way back to its checkpoint, or after it."""

from __future__ import annotations

import ast
from collections.abc import Sequence
from enum import Enum, auto
from functools import lru_cache
from typing import NamedTuple

from .... import source_files
from . import outlines
from .marks import Frame, Meeting, Site, have_parted, portable

_Loop = ast.For | ast.AsyncFor | ast.While
_BRANCHES = (ast.BoolOp, ast.IfExp, ast.Lambda, ast.comprehension)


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


def stop_at(site: Site) -> Stop:
    """Describes a call of `ctx.checkpoint`."""
    return _stop_at(site, tuple(source_files.text(file) for file, _, _ in site))


@lru_cache(maxsize=256)
def _stop_at(site: Site, _sources: tuple[str, ...]) -> Stop:
    for depth, (file, _, line) in reversed(list(enumerate(site))):
        if loops := _loops_around(file, line):
            body = loops[-1].body
            at = _statement_at(body, line)
            is_head = at is not None and not _has(body[:at], ast.Await, ast.Continue) and _has(body[at + 1 :], ast.Await)
            return Stop(portable(site), (depth, loops[-1].lineno), is_head)
    return Stop(portable(site), None, False)


def order(site: Site, stop: Stop, meetings: list[Meeting]) -> Order | None:
    """Returns None if that is unknown. `meetings` are those of the stop with the site."""
    if any(outlines.parse(source_files.text(site[it.depth][0])) is None for it in meetings):
        return None
    if not have_parted(meetings, site):
        depths = (meetings[-1].saved_depth + 1, meetings[-1].depth + 1) if meetings else (0, 0)
        return Order.AFTER if depths[0] == len(stop.site) or depths[1] == len(site) else None
    if site[meetings[-1].depth][2] > meetings[-1].line:
        return Order.AFTER
    for meeting in reversed(meetings):
        file, _, line = site[meeting.depth]
        around_stop = _loops_around(file, meeting.line)
        if common := [loop for loop in _loops_around(file, line) if loop in around_stop]:
            if stop.loop is None or meeting.saved_depth != stop.loop[0] or common[-1] is not around_stop[-1]:
                return Order.OUTER
            return Order.LEADING if stop.is_head and _statement_at(common[-1].body, line) is not None else Order.AFTER
    return Order.BEFORE


def preceded(saved: Site, stop: Stop) -> bool | None:
    """Whether a saved site was on the way to the checkpoint, as far as the numbers of their lines tell."""
    for depth, (frame, stop_frame) in enumerate(zip(saved, stop.site)):
        if frame[:2] != stop_frame[:2]:
            return None
        if frame != stop_frame:
            return frame < stop_frame and (stop.is_head or stop.loop is None or (depth, frame[2]) <= stop.loop)
    return False


def may_follow(frame: Frame, stop_line: int) -> bool:
    """Whether an earlier line also runs after the checkpoint, as the header of `async for` or `async with` does."""
    function = outlines.function_at(frame[0], frame[2])
    if function is None:
        return True
    statement = function.statements[function.index(frame[2])]
    return not isinstance(statement, ast.For | ast.If) and stop_line <= (statement.end_lineno or 0)


def is_unconditional(frames: Site) -> bool:
    """Whether the first frame's function cannot get past its line without reaching that of the last frame."""
    for depth, (file, _, line) in enumerate(frames):
        function = outlines.function_at(file, line)
        at = _statement_at(function.node.body, line) if function else None
        if function is None or at is None:
            return False
        body = function.node.body
        if _has([body[at]], *_BRANCHES) or (depth and _has(body[:at], ast.Return)):
            return False
    return True


def _statement_at(body: Sequence[ast.stmt], line: int) -> int | None:
    """The index of the simple statement that covers the line."""
    simple = (at for at, it in enumerate(body) if not hasattr(it, "body") and not hasattr(it, "cases"))
    return next((at for at in simple if body[at].lineno <= line <= (body[at].end_lineno or 0)), None)


def _has(statements: Sequence[ast.stmt], *kinds: type) -> bool:
    return any(isinstance(node, kinds) for statement in statements for node in ast.walk(statement))


def _loops_around(file: str, line: int) -> list[_Loop]:
    """Outermost first. The header of a `for` runs once, so it is outside."""
    return [
        loop
        for loop in _loops(source_files.text(file))
        if (loop if isinstance(loop, ast.While) else loop.body[0]).lineno <= line <= (loop.body[-1].end_lineno or 0)
    ]


@lru_cache(maxsize=256)
def _loops(source: str) -> list[_Loop]:
    tree = outlines.parse(source)
    return [node for node in ast.walk(tree) if isinstance(node, _Loop)] if tree else []
