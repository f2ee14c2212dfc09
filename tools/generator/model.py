"""Decides whether the manual allows what a program did. It shares no code with an SDK or the engine.

Timing is not controlled, and a kill also hits the other sessions of a process. The model therefore computes the set of
allowed outcomes, and widens it only for roles whose process was in fact killed.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from dataclasses import dataclass, field, replace
from itertools import permutations
from typing import Any, NamedTuple

from .programs import Checkpoint, Child, Op, Program, Round, Step, Tasks, walk

_STATUS = {"return": "completed", "fail": "failed", "cancel": "cancelled"}
_RUNTIME_LABEL = {"helper": "failed", "timed": "late", "fragile": "crash"}


class Event(NamedTuple):
    """A line of a program's file."""

    event: str
    id: int
    value: Any
    session: str
    role: str
    pid: int


@dataclass
class History:
    """What a run left behind.

    Attributes:
        statuses: Of the session and its children, by id.
        killed: The processes that killed themselves.
        pauses: The reason for each time that the session paused.
    """

    session: str
    events: list[Event]
    statuses: dict[str, str]
    result: Any = None
    outputs: list[int] = field(default_factory=list)
    killed: set[int] = field(default_factory=set)
    pauses: list[str] = field(default_factory=list)


class Violation(NamedTuple):
    """A broken rule."""

    rule: str
    detail: str


def check(program: Program, history: History) -> list[Violation]:
    """Returns the rules that the history breaks."""
    events, reruns = _without_retracted(program, history.events)
    return _Checker(replace(history, events=events), reruns).check(program)


def _all_ops(program: Program) -> list[Op]:
    ops = list(walk(program.setup + program.ops))
    return ops + [nested for op in ops if isinstance(op, Child) for nested in _all_ops(op.program)]


def _without_retracted(program: Program, events: list[Event]) -> tuple[list[Event], Counter[int]]:
    """Leaves out the failures that a restart has replaced, and counts them by step.

    If a role raises an exception and has made no call since an idempotent step without a compensation failed, its
    restart tries that step once more.
    """
    ops = _all_ops(program)
    repeatable = {op.id for op in ops if isinstance(op, Step) and op.recovery == "idempotent" and not op.compensate}
    nested = {op.id: {it.id for it in walk([op])} for op in ops if isinstance(op, Tasks)}
    since_call: dict[tuple[str, str], list[Event]] = defaultdict(list)
    reruns: Counter[int] = Counter()
    dropped: set[int] = set()
    for position, event in enumerate(events):
        values = since_call[event.session, event.role]
        if event.event == "value":
            values.append(event)
        elif event.event == "raise":
            failed = {it.id for it in values if it.id in repeatable and it.value in ("error", "timeout")}
            failed &= {it.id for it in events[position:] if it.event == "call"}
            reruns.update(failed)
            void = failed | {id for id, members in nested.items() if members & failed}
            dropped.update(at for at, it in enumerate(events[:position]) if it.event == "value" and it.id in void)
        if event.event in ("start", "call", "lookup", "raise"):
            values.clear()
    return [event for position, event in enumerate(events) if position not in dropped], reruns


class _Checker:
    def __init__(self, history: History, reruns: Counter[int]) -> None:
        self._history = history
        self._reruns = reruns
        self._violations: list[Violation] = []
        self._positions: dict[tuple[str, int], list[int]] = defaultdict(list)
        for position, event in enumerate(history.events):
            self._positions[event.event, event.id].append(position)
        self._killed = {(event.session, event.role) for event in history.events if event.pid in history.killed}
        self._owners: dict[Any, int] = {}
        self._in_lost_round: set[int] = set()
        """The operations of rounds that the role did not finish."""

    def check(self, program: Program) -> list[Violation]:
        history = self._history
        status = history.statuses[history.session]
        for reason in history.pauses:
            is_planned = any(isinstance(op, Step) and not op.catch for op in program.ops) or self._killed
            self._require("replay" not in reason, "replay", f"the session paused: {reason}")
            self._require(is_planned or self._count_raises(program) > 3, "status", f"the session paused: {reason}")
        self._require(status == _STATUS[program.ending], "status", f"the session is {status}")
        for session, other in history.statuses.items():
            self._require(other in _STATUS.values(), "status", f"session {session} is {other}")
        self._session(program, has_finished=status in ("completed", "failed"))
        if status == "completed":
            expected = [self._value(op.id) for op in program.ops]
            self._require(history.result == expected, "result", f"the result is {history.result}, not {expected}")
        outputs = [op.id for op in program.ops if op.kind == "output"]
        if status == "cancelled":
            outputs = outputs[: len(history.outputs)]
        self._require(history.outputs == outputs, "outputs", f"the outputs are {history.outputs}, not {outputs}")
        return self._violations

    def _session(self, program: Program, has_finished: bool) -> None:
        if program.first_draw is not None:
            self._op(Op("draw", program.first_draw), has_finished)
        self._sequence(program.setup, has_finished and program.ending == "return")
        self._sequence(program.ops, has_finished)
        steps = [op for op in walk(program.setup + program.ops) if isinstance(op, Step)]
        for first, second in permutations(steps, 2):
            seen, called = self._positions["value", first.id], self._positions["call", second.id]
            undone = self._positions["undo", first.id], self._positions["undo", second.id]
            if seen and called and seen[0] < called[0] and all(undone) and not (first.timeout or second.timeout):
                self._require(undone[1][0] < undone[0][0], "order", f"step {first.id} is undone before {second.id}")

    def _sequence(self, ops: list[Op], has_finished: bool) -> None:
        for op in ops:
            if not isinstance(op, Checkpoint):
                self._op(op, has_finished)

    def _op(self, op: Op, has_finished: bool) -> None:
        values = [event.value for event in self._events("value", op.id)]
        self._require(values or not has_finished, "skipped", f"{op.kind} {op.id} never finished")
        self._require(all(it == values[0] for it in values), "replay", f"{op.kind} {op.id} had the values {values}")
        value = self._value(op.id)
        allowed: list[Any] = [None]
        if isinstance(op, Step):
            allowed = self._step(op, value)
        elif isinstance(op, Tasks):
            for index, branch in enumerate(op.branches):
                self._sequence(branch, bool(values) and (op.kind == "gather" or value == index))
            gathered = [[self._value(it.id) for it in branch] for branch in op.branches]
            allowed = [gathered] if op.kind == "gather" else list(range(len(op.branches)))
        elif isinstance(op, Round):
            self._in_lost_round.update(it.id for it in op.ops if value != "done")
            self._sequence(op.ops, value == "done")
            allowed = self._round(op)
        elif isinstance(op, Child):
            self._session(op.program, bool(values))
            allowed = ["failed" if op.program.ending == "fail" else [self._value(it.id) for it in op.program.ops]]
        elif op.kind == "ask":
            allowed = [op.id]
        elif op.kind == "draw" and values:
            self._claim(value[0], op.id, "uuid")
            allowed = [value]
        self._require(not values or value in allowed, "result", f"{op.kind} {op.id} gave {value}, not one of {allowed}")

    def _round(self, op: Round) -> list[Any]:
        """Returns the labels that may end a round."""
        role = "fragile" if op.kind == "fragile" else "helper"
        events = [
            event for event in self._history.events if (event.session, event.role) == (self._history.session, role)
        ]
        has_failed = any(event.event == "raise" or event.pid in self._history.killed for event in events)
        # A busy machine may miss any deadline, and a role that has crashed stays down.
        was_down = role == "fragile" and self._has_crash_before(op)
        may_be_taken = op.abandon or op.kind == "timed" or has_failed or was_down or bool(self._history.killed)
        return ([] if op.abandon or was_down else ["done"]) + ([_RUNTIME_LABEL[op.kind]] if may_be_taken else [])

    def _has_crash_before(self, op: Round) -> bool:
        return any(it.event == "value" and it.value == "crash" and it.id < op.id for it in self._history.events)

    def _step(self, step: Step, value: Any) -> list[Any]:
        """Checks a step's keys, effects and compensation. Returns its allowed values."""
        name, receipt = f"step {step.id}", f"receipt {step.id}"
        calls, lookups = self._events("call", step.id), self._events("lookup", step.id)
        effects, undos = self._positions["effect", step.id], self._events("undo", step.id)
        seen = calls + lookups + self._events("value", step.id)
        was_killed = any((event.session, event.role) in self._killed for event in seen)

        keys = {event.value for event in calls + lookups}
        self._require(len(keys) <= 1, "key", f"{name} had {len(keys)} idempotency keys")
        for key in keys:
            self._claim(key, step.id, "key")
        self._require(len(effects) <= 1, "effect", f"{name} had its effect {len(effects)} times")
        self._require(effects or value != receipt, "effect", f"{name} succeeded without its effect")
        self._require(not effects or value != "error", "effect", f"{name} had its effect, but reported an error")
        attempts = step.attempts + self._reruns[step.id]
        if not was_killed:
            is_counted = len(calls) == attempts if value == "error" else len(calls) <= attempts
            self._require(is_counted, "attempts", f"{name} ran {len(calls)} times, with {attempts} attempts")

        lookup_failed = bool(self._positions["lookup error", step.id])
        is_stopped = bool(seen) and self._history.statuses[seen[0].session] in ("failed", "cancelled")
        if undos:
            is_late = (step.timeout == "late" or step.id in self._in_lost_round) and value != receipt
            self._require(step.compensate and effects, "undo", f"{name} was undone, but had nothing to undo")
            self._require(is_stopped or is_late, "undo", f"{name} was undone, but its session did not fail")
            self._require(all(it.value == receipt for it in undos), "undo", f"{name} was undone with another result")
            self._require(len(undos) == 1 or undos[0].pid in self._history.killed, "undo", f"{name} was undone twice")
        elif step.compensate and effects and (is_stopped or value == "timeout"):
            self._require(self._may_stay_unknown(step, value), "undo", f"{name} was not undone")

        failures = step.errors + (step.timeout == "hang")
        allowed = [receipt] if failures < attempts or (was_killed and step.errors < 100) else []
        if step.errors >= step.attempts:
            allowed.append("error")
        if step.timeout == "late" or (step.timeout and step.attempts == 1):
            allowed.append("timeout")
        if (was_killed and step.recovery == "none") or (lookup_failed and step.lookup_errors >= step.attempts):
            allowed.append("unknown")
        return allowed

    def _may_stay_unknown(self, step: Step, value: Any) -> bool:
        """Whether a kill lost the result of a step that had its effect, and the manual promises no way to recover it."""
        if self._events("effect", step.id)[0].pid not in self._history.killed or value == f"receipt {step.id}":
            return False
        lookups = self._events("lookup", step.id)
        return (
            step.recovery == "none"
            or (bool(lookups) and len(lookups) == len(self._positions["lookup error", step.id]))
            # The attempt was recorded as failed, and only its own process could see its late success.
            or (step.timeout == "late" and value in ("timeout", None))
            or (step.id in self._in_lost_round and value is None)
        )

    def _count_raises(self, program: Program) -> int:
        return sum(op.kind == "raise" for op in walk(program.ops))

    def _claim(self, identifier: Any, id: int, rule: str) -> None:
        owner = self._owners.setdefault(identifier, id)
        self._require(owner == id, rule, f"operations {owner} and {id} share the {rule} {identifier}")

    def _events(self, event: str, id: int) -> list[Event]:
        return [self._history.events[position] for position in self._positions[event, id]]

    def _value(self, id: int) -> Any:
        return next((event.value for event in self._events("value", id)), None)

    def _require(self, condition: object, rule: str, detail: str) -> None:
        if not condition:
            self._violations.append(Violation(rule, detail))
