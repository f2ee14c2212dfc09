"""Gives each seed a program, a stop, and the schedule of each course that the rules allow."""

from __future__ import annotations

import itertools
from dataclasses import dataclass
from random import Random
from typing import Any, Literal

from .programs import Op, Writer
from .reference import STOP, Reference, Run

_MAX_ORDERS = 512


@dataclass
class Case:
    """A program with the reference of each right course."""

    program: Op
    courses: list[Reference]
    stop: Literal["cancel", "timeout", "none"]
    is_killed: bool = False

    @property
    def flaw(self) -> str:
        """Why the reference cannot predict its course, if so."""
        return self.courses[-1].flaw


def generate(seed: int, language: str, is_calm: bool = False) -> Case:
    """In a calm case, nothing is stopped or abandoned, and each failure of a child is caught. It is the first such program of its seed."""
    random = Random(seed)
    is_killed, is_stopped, is_timed = random.random() < 0.2, random.random() < 0.8 and not is_calm, random.random() < 0.1
    for attempt in itertools.count():
        program = Writer(f"{seed}/{attempt}", language, is_killed).program()
        stop_at = None
        if is_stopped:
            gates = Run(seed, language != "python", None).play(program.to_json()).gates
            # Later gates are in cleanups more often, and have more to compensate.
            stop_at = max(random.choices(range(len(gates) or 1), k=2))
        case = schedule(program, language, stop_at, seed)
        if not is_calm or (case.courses[0].roles and not case.flaw and all(map(_is_calm, case.courses))):
            break
    if case.flaw:
        return case
    if is_timed and case.stop == "cancel" and len(case.courses) == 1:
        case.stop = "timeout"
    if is_killed:
        _plant_crash(case, random)
    return case


def schedule(program: Op, language: str, stop_at: int | None, seed: int = 0) -> Case:
    """Runs the reference, and writes its gates into the program. Of several courses, the client opens those of the one that occurs."""
    courses = _courses(program.to_json(), language != "python", stop_at, seed)
    if courses[-1].flaw:
        # Its gates still lead a run to the stop.
        courses = courses[-1:]
    for op in program.walk():
        op.watches = any(op.id in it.watchers for it in courses)
        if op.kind == "step" and (own := [it for it in courses if op.id in it.roles]):
            # An equal call claims a step that has no gate of its own.
            op.lingers = any(op.id not in dict(it.gates) for it in own)
            gate = dict(own[0].gates).get(op.id, [own[0].abandoned.get(op.id, f"cancel {op.id}")])
            op.gate = gate if len(courses) == 1 else [f"release {op.id}"]
    return Case(program, courses, "cancel" if any(STOP in dict(it.gates) for it in courses) else "none")


def _courses(program: dict[str, Any], is_lasting: bool, stop_at: int | None, seed: int) -> list[Reference]:
    """Tries every order of the free events, up to a run with a flaw. A course keeps the order of effects on which all its runs agree."""
    courses: list[Reference] = []
    untried: list[list[int]] = [[]]
    for orders in itertools.count(1):
        choices = untried.pop()
        run = Run(seed, is_lasting, stop_at, choices)
        reference = run.play(program)
        for depth in range(len(choices), len(run.options)):
            untried += [[*choices, *[0] * (depth - len(choices)), other] for other in range(1, run.options[depth])]
        run.require(orders < _MAX_ORDERS or not untried, f"its free events have more than {_MAX_ORDERS} orders")
        if reference not in courses:
            courses.append(reference)
        first = courses[courses.index(reference)]
        for kept, found in ((first.after, reference.after), (first.settled, reference.settled)):
            for id in kept:
                kept[id] &= found.get(id, set())
        if reference.flaw or not untried:
            break
    return courses


def _is_calm(reference: Reference) -> bool:
    has_cancelled = "cancelled" in reference.statuses.values() or any(mark.startswith("cancel") for mark in reference.marks)
    return not (has_cancelled or reference.abandoned or reference.has_uncaught_child)


def _plant_crash(case: Case, random: Random) -> None:
    """Kills the worker in a cleanup or a compensation, or else in any step."""
    reference, steps = case.courses[0], {op.id: op for op in case.program.walk()}
    undos = [(id, "undo") for ids in reference.undos.values() for id in ids]
    cleanups = sorted(reference.effects & reference.cleanups or (set() if undos else reference.effects))
    moments: list[tuple[int, Any]] = [*itertools.product(cleanups, ("before", "after")), *undos]
    case.is_killed = True
    if moments:
        step, moment = random.choice(moments)
        steps[step].crash = moment
