"""The points of a pipelined plan at which the agent is killed, and the outcomes that a kill has lost."""

from __future__ import annotations

import itertools
from collections.abc import Iterator
from copy import deepcopy
from dataclasses import replace
from typing import NamedTuple

from ..history import Event
from .plans import CALLS, Action, Moment, Plan
from .plans.outlines import outline


class Point(NamedTuple):
    """A moment of one action."""

    action: Action
    moment: Moment

    def __str__(self) -> str:
        return f"{self.action.id}-{self.moment}"


def pipelined_seeds(first: int) -> Iterator[int]:
    """Yields the seeds of pipelined plans in ascending order."""
    return (seed for seed in itertools.count(first) if outline(seed).is_pipelined)


def points_of(plan: Plan) -> Iterator[Point]:
    """Yields the points that each run of the plan reaches."""
    for action in plan.actions():
        if action.kind in CALLS:
            yield from (Point(action, "before"), Point(action, "after"), Point(action, "seen"))
        if action.reversible and plan.ending == "fail":
            yield Point(action, "undo")
    # A concurrent task that waited outside a step would change the order of the calls, as a nondeterministic role does.
    for round in plan.rounds:
        yield from (Point(action, "done") for action in round.variants[0])


def halting_at(plan: Plan, point: Point) -> Plan:
    """Returns a copy that waits at the point.

    An operation could skip the point, and a worker's kill would end the waits of other runs, so the copy has neither.
    All its calls are dependent, so that an effect shows whether it rests on a lost outcome.
    """
    copy = replace(deepcopy(plan), operation="", trigger="")
    for action in copy.actions():
        action.crash = None
        action.dependent = action.traced = True
        action.halt = point.moment if action.id == point.action.id else None
    return copy


def may_be_seen_early(action: Action) -> bool:
    """Whether a role may get the call's outcome before it is durable. The workflow of a child is not pipelined."""
    return action.kind != "child" and not action.reversible


def lost_outcomes(events: list[Event]) -> set[int]:
    """The steps that ran again, were looked up or became unknown after their role had got a receipt."""
    seen: set[int] = set()
    lost: set[int] = set()
    for event in events:
        if event.event == "seen":
            seen.add(event.id)
        elif event.event in ("effect", "lookup", "unknown") and event.id in seen:
            lost.add(event.id)
    return lost
