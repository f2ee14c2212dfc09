"""Judges whichever course a program has taken. It uses no clock, and no reference that would have to predict a race."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Iterator
from itertools import zip_longest

from ..history import Event, Violation
from .programs import Op

_MARKS = ("begin", "return", "cancel", "error", "late", "crash")

Course = list[tuple[str, int]]


def check(program: Op, events: list[Event], status: str, listed: Collection[str]) -> list[Violation]:
    """Returns the broken rules. `listed` has the names in `orphaned_steps`."""
    if stray := next((event for event in events if event.event == "stray"), None):
        return [*_replays(program, _runs(events[: stray.at]), is_cut=True), *_strays(program, events, stray, status)]
    runs = _runs(events)
    course = [mark for _, its in sorted(runs.items()) for mark in its[-1]]
    violations = [*_replays(program, runs), *_readings(events), *_approvals(program, events)]
    if status != "completed":
        return [*violations, Violation("status", f"the session is {status}")]
    return [*violations, *_effects(program, events, course, listed)]


def _runs(events: list[Event]) -> dict[int, list[Course]]:
    """For each round, the course of each instance that has entered it."""
    runs: dict[int, list[Course]] = defaultdict(list)
    current: dict[str, Course] = {}
    for event in events:
        if event.event == "round":
            current[event.process] = []
            runs[event.id].append(current[event.process])
        elif event.event in _MARKS:
            current[event.process].append((event.event, event.id))
    return runs


def _strays(program: Op, events: list[Event], stray: Event, status: str) -> Iterator[Violation]:
    """A replay has branched on its clock, and has skipped the open wait. It may pause, or find its way back."""
    detour = {op.id for it in program.walk() if it.id == stray.id for first in it.blocks[1] for op in first.walk()}
    for id in sorted({event.id for event in events if event.event == "effect"} & detour):
        yield Violation("skipped wait", f"step {id} has acted in a replay that skipped an open wait")
    if status not in ("paused", "completed"):
        yield Violation("status", f"the session is {status}")


def _replays(program: Op, runs: dict[int, list[Course]], is_cut: bool = False) -> Iterator[Violation]:
    """With `is_cut`, the last course is incomplete."""
    kinds = {op.id: op.kind for op in program.walk()}
    for round, courses in sorted(runs.items()):
        for earlier, later in zip(courses, courses[1:]):
            crash = next((at for at, (mark, _) in enumerate(earlier) if mark == "crash"), None)
            expected = earlier[:crash][: len(later) if is_cut and later is courses[-1] else None]
            pairs = zip_longest(expected, later[: len(expected)])
            if difference := next(((first, second) for first, second in pairs if first != second), None):
                had, has = (f"{it[0]} of `{kinds[it[1]]}` {it[1]}" if it else "nothing" for it in difference)
                yield Violation("replay", f"round {round} had {had} where its replay has {has}")
                break


def _readings(events: list[Event]) -> Iterator[Violation]:
    """Each operation reads the clocks and generators when it begins. A crash takes back what follows it."""
    first: dict[int, object] = {}
    crashed = set()
    for event in events:
        if event.event == "crash":
            crashed.add(event.process)
        elif event.event == "begin" and event.process not in crashed and first.setdefault(event.id, event.value) != event.value:
            yield Violation("reading", f"operation {event.id} has read {first[event.id]}, and then {event.value}")
            return


def _approvals(program: Op, events: list[Event]) -> Iterator[Violation]:
    waits = {op.id for op in program.walk() if op.kind in ("signal", "approval", "unanswered")}
    for event in events:
        if event.event == "sent":
            waits.discard(event.id)
        elif event.event == "answered" and event.id in waits:
            yield Violation("unapproved", f"wait {event.id} has ended without its signal")
            return


def _effects(program: Op, events: list[Event], course: Course, listed: Collection[str]) -> Iterator[Violation]:
    at = {mark: position for position, mark in enumerate(course)}
    first = {(event.event, event.id): event.at for event in reversed(events)}
    steps = {op.id: op for op in program.walk() if op.kind == "step"}
    acted = {event.id for event in events if event.event == "effect"}
    undone = {event.id for event in events if event.event == "undo"}
    abandoned = {id for id in steps if ("cancel", id) in at}

    def overlaps(id: int, other: int) -> bool:
        return first["begin", other] < first["effect", id] and at["return", id] < at["cancel", other]

    lost, untaken = acted & abandoned, set[int]()
    for op in program.walk():
        if op.kind in ("gather", "group") and ("begin", op.id) in at and ("return", op.id) not in at:
            has_raised = op.kind == "group" or ("error", op.id) in at
            # The variant of a step says whether it has a compensation.
            untaken |= {it.id for it in op.walk() if it.id in steps and it.variant and has_raised}
            rivals = [it.id for it in op.walk() if it.id in abandoned and it.id in acted]
            results = [block[-1].id for block in op.blocks if block[-1].id in steps and ("return", block[-1].id) in at]
            lost |= {id for id in results if any(overlaps(id, other) for other in rivals)}
        elif op.kind == "leave" and ("late", op.id) in at:
            lost |= {step.id for step in op.blocks[0]}
    for id in sorted(steps):
        is_listed = f"step-{id}" in listed
        if id in lost and not is_listed and id not in undone:
            yield Violation("leftover", f"the result of step {id} was lost, and it is neither compensated nor listed")
        elif id in undone and id not in abandoned:
            yield Violation("undone", f"step {id} is compensated, although its caller has received it")
        elif is_listed and id not in abandoned | lost | untaken and not _may_overlap(program, id, at):
            yield Violation("needless report", f"step {id} is listed, but no call was abandoned beside it")
        if len({event.value for event in events if (event.event, event.id) == ("effect", id)}) > 1:
            yield Violation("twice", f"step {id} has acted under two keys")


def _may_overlap(program: Op, id: int, at: dict[tuple[str, int], int]) -> bool:
    """The agent has a result a little before the role, and learns of a cancellation a little after it."""
    calls = (op.id for op in program.walk() if op.kind in ("step", "poll") and ("begin", op.id) in at)
    given_up = (other for other in calls if ("cancel", other) in at or ("late", other) in at)
    return any(at["begin", other] < at.get(("return", id), -1) for other in given_up)
