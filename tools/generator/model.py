"""Decides whether the manual allows what a program did. It shares no code with an SDK or the engine.

Timing is not controlled, and a kill also hits the other sessions of a process. So the model predicts no outcome. It
requires a cause among the events for each one: a kill for an unknown outcome, enough time for a timeout, and so on.

The only limits on time are those for a hang: 300 s for a program, and 30 s for a late compensation. The rules require:

* `effect`, `key`, `attempts`: one effect and one idempotency key for each step, no key in two steps, and no more calls
  than its attempts and interruptions allow.
* `replay`, `uuid`, `result`, `skipped`: the same values in each incarnation, distinct UUIDs, and a result made of those
  values.
* `undo`, `late`, `order`: each effect is compensated if its session stops, if the role did not get its result, or if it
  is rolled back; otherwise not. Newest first. An effect in doubt, or one that stays after a rollback, has its own
  report.
* `arguments`, `orphan`: after a rollback, a recorded outcome answers only the same arguments, and no role keeps a
  message that was not sent again.
* `outputs`, `reply`, `child`, `limit`, `status`: each output, reply and child once; no overlap of limited steps; no
  pause without a reason.
"""

from __future__ import annotations

import re
from itertools import permutations
from typing import Any

from . import closures, untaken
from .history import Event, History, Session, Violation
from .programs import Checkpoint, Child, Op, Program, Round, Step, Tasks, walk
from .retractions import Retractions
from .steps import Executions

_STATUS = {"return": "completed", "fail": "failed", "cancel": "cancelled"}
_RUNTIME_LABEL = {"helper": "failed", "timed": "late", "fragile": "crash"}
_SUSPECT_DEATHS = 2
_MAX_RESTARTS = 5
_FAILURES_PER_ROUND = 2


def check(program: Program, history: History) -> list[Violation]:
    """Returns the rules that the history breaks."""
    session = Session(history, history.session, [])
    session.require(session.status == _STATUS[program.ending], "status", f"the session is {session.status}")
    (_Rollbacks if program.rollback else _Replays)(session, program, {}).check(history.result)
    _check_client(session, program)
    _check_limit(session, program)
    return list(dict.fromkeys(session.violations))


def _check_client(session: Session, program: Program) -> None:
    history = session.history
    values = history.result if session.status == "completed" else [session.value(op.id) for op in program.ops]
    outputs = [[op.id, value] for op, value in zip(program.ops, values) if op.kind == "output"]
    # A session that stops releases only the outputs before its stable line.
    is_whole = session.status == "completed" or (session.status == "failed" and not program.rollback)
    if not is_whole:
        outputs = outputs[: len(history.outputs)]
    session.require(history.outputs == outputs, "outputs", f"the outputs are {history.outputs}, not {outputs}")
    for id in (op.id for op in program.ops if op.kind == "request"):
        reply = history.replies.get(id)
        session.require(reply == -id or (reply is None and not is_whole), "reply", f"request {id} got {reply}")


def _check_limit(session: Session, program: Program) -> None:
    limited = {op.id for op in walk(program.ops) if isinstance(op, Step) and op.limited}
    events = [event for event in session.events if event.id in limited and event.event in ("call", "effect")]
    for before, effect in zip(events, events[1:]):
        if effect.event == "effect" and any(it.value == effect.value for it in session.of("value", effect.id)):
            session.require(before.id == effect.id, "limit", f"steps {before.id} and {effect.id} ran at once")


class _Checker:
    """The rules that hold with and without rollbacks. `owners` has the operation that uses each key or UUID."""

    def __init__(self, session: Session, program: Program, owners: dict[str, tuple[str, int]]) -> None:
        self._session, self._program, self._owners = session, program, owners
        self._require = session.require
        self._retractions = Retractions(session, program.setup + program.ops)
        self._rounds = {it.id: op for op in program.ops if isinstance(op, Round) for it in op.ops}

    def _check_session(self) -> None:
        session, program = self._session, self._program
        for resume in session.resumes:
            self._require(self._explains(resume.value), "status", f"the session paused: {resume.value}")
        first = [] if program.first_draw is None else [Op("draw", program.first_draw)]
        self._check_replays(first, session.status in ("completed", "failed"))
        # No message precedes the setup, so no rollback reaches it.
        self._check_replays(program.setup, session.status == "completed")
        for op in walk(program.ops):
            if isinstance(op, Child):
                self._check_children(op)

    def _explains(self, pause: str) -> bool:
        if "exited or lost its connection" in pause and self._session.history.attached_deaths > _SUSPECT_DEATHS:
            return True
        if names := untaken.named_in(pause):
            races = [op for op in walk(self._program.ops) if op.kind == "race"]
            return names <= {op.name for op in walk(races) if isinstance(op, Step) and op.compensate}
        if name := closures.named_in(pause):
            return closures.may_pause(name, self._program, self._session)
        has_failed = any(self._session.failures(role) > _MAX_RESTARTS for role in ("main", "helper"))
        cause = pause.partition("\nhint: ")[0]
        return has_failed and "replay" not in cause and "rolled back" not in cause

    def _check_replays(self, ops: list[Op], has_finished: bool) -> None:
        """Checks operations that every incarnation has to repeat with the same values."""
        for op in ops:
            if isinstance(op, Checkpoint):
                continue
            values, value = self._session.of("value", op.id), self._session.value(op.id)
            self._require(values or not has_finished, "skipped", f"{op.kind} {op.id} never finished")
            for first, second in zip(values, values[1:]):
                is_alike = first.value == second.value or self._may_differ(first, second)
                self._require(is_alike, "replay", f"{op.kind} {op.id} gave {first.value}, and then {second.value}")
            if isinstance(op, Step):
                self._executions(op, is_exposed=False).check_single(self._retractions.reruns[op.id])
            elif isinstance(op, Tasks):
                for index, branch in enumerate(op.branches):
                    self._check_replays(branch, bool(values) and (op.kind == "gather" or value[0] == index))
            elif isinstance(op, Round):
                self._check_replays(op.ops, bool(values) and value[0] == "done")
            if values:
                self._check_value(op, value)

    def _may_differ(self, first: Event, second: Event) -> bool:
        return self._retractions.separates(first, second)

    def _check_value(self, op: Op, value: Any) -> None:
        """Checks what does not depend on the other operations."""
        allowed = [value]
        if isinstance(op, Round):
            value, allowed = value[0], self._labels(op)
        elif isinstance(op, Child):
            child = self._children(op).get(value[0])
            self._require(child, "child", f"child {op.id} returned without running")
            if child is not None:
                self._require(child.status == _STATUS[op.program.ending], "status", f"child {op.id} is {child.status}")
                result = [child.value(it.id) for it in op.program.ops]
                allowed = [[value[0], "failed" if op.program.ending == "fail" else result]]
        elif op.kind in ("ask", "signal", "request"):
            allowed = [op.id]
        elif op.kind == "draw":
            self._claim(value[0], op.id, "uuid")
        self._require(value in allowed, "result", f"{op.kind} {op.id} gave {value}, not one of {allowed}")

    def _labels(self, op: Round) -> list[str]:
        """Returns the labels that may end a round."""
        # A busy machine may miss any deadline.
        may_be_taken = op.kind == "timed" or self._may_fail(op)
        return ([] if op.abandon else ["done"]) + ([_RUNTIME_LABEL[op.kind]] if may_be_taken else [])

    def _may_fail(self, op: Round) -> bool:
        role, least = ("fragile", 1) if op.kind == "fragile" else ("helper", _FAILURES_PER_ROUND)
        return self._session.failures(role) + (role in self._session.history.struck) >= least

    def _check_result(self, ops: list[Op], values: Any) -> dict[int, Any]:
        """Checks the values of one execution against each other. Returns all that they contain, by operation."""
        found: dict[int, Any] = {}
        served: dict[str, list[list[int]]] = {"helper": [], "fragile": []}
        is_down = False
        for op, value in zip(ops, values):
            found[op.id] = value
            if isinstance(op, Tasks):
                for index, inner in enumerate(value) if op.kind == "gather" else [value]:
                    found |= self._check_result(op.branches[index], inner)
            elif isinstance(op, Round) and value[0] == "done":
                role = "fragile" if op.kind == "fragile" else "helper"
                served[role].append([op.id, value[1]])
                expected = served[role] if role == "fragile" or self._program.rollback else []
                self._require(value[2][0] == expected, "orphan", f"{role} has served {value[2][0]}, not {expected}")
                self._require(role == "helper" or not is_down, "result", f"round {op.id} ran after a crash")
                found |= self._check_result(op.ops, value[2][1])
            is_down |= op.kind == "fragile" and value[0] == "crash"
        return found

    def _children(self, op: Child) -> dict[int, Session]:
        """The sessions that ran for an operation, by token."""
        history = self._session.history
        ids: dict[int, str] = {}
        for start in history.events:
            if start.event == "start" and start.id == op.id:
                known = ids.setdefault(start.value[1], start.session)
                # Accepting a discrepancy cancels a child, and an equal request then starts another.
                if ("main", known) in self._session.orphans:
                    ids[start.value[1]] = start.session
                elif ("main", start.session) not in self._session.orphans:
                    self._require(known == start.session, "child", f"child {op.id} ran as {known} and {start.session}")
        return {token: Session(history, id, self._session.violations) for token, id in ids.items()}

    def _check_children(self, op: Child) -> None:
        for child in self._children(op).values():
            is_final = child.status in (_STATUS[op.program.ending], "cancelled")
            self._require(is_final, "status", f"child {op.id} is {child.status}")
            _Replays(child, op.program, self._owners).check([child.value(it.id) for it in op.program.ops])

    def _executions(self, step: Step, is_exposed: bool) -> Executions:
        round = self._rounds.get(step.id)
        if round is None:
            is_lost = False
        elif is_exposed:
            is_lost = self._may_fail(round)
        else:
            # A session can stop before `main` has received the branch.
            label = (self._session.value(round.id) or [None])[0]
            is_lost = label != "done"
        executions = Executions(self._session, step, is_lost)
        for key in executions.keys():
            self._claim(key, step.id, "key")
        return executions

    def _claim(self, identifier: str, id: int, rule: str) -> None:
        owner = self._owners.setdefault(identifier, (self._session.id, id))
        self._require(owner == (self._session.id, id), rule, f"operations {owner[1]} and {id} share a {rule}")


class _Replays(_Checker):
    """A session whose roles are all deterministic."""

    def check(self, result: Any) -> None:
        session, ops = self._session, self._program.ops
        self._check_session()
        has_finished = session.status in ("completed", "failed")
        self._check_replays(ops, has_finished)
        values = [session.value(op.id) for op in ops]
        if session.status == "completed":
            self._require(result == values, "result", f"the result is {result}, not {values}")
        if has_finished and not session.violations:
            for id, value in self._check_result(ops, values).items():
                self._require(value == session.value(id), "result", f"operation {id} is passed on as {value}")
        self._check_order()
        session.check_reports()

    def _check_order(self) -> None:
        steps = [op for op in walk(self._program.setup + self._program.ops) if isinstance(op, Step)]
        undos = {op.id: at for op in steps if (at := self._executions(op, is_exposed=False).first_undo()) is not None}
        for first, second in permutations(undos, 2):
            seen = [it for it in self._session.of("value", first) if "/" in it.value]
            called = self._session.of("call", second)
            if seen and called and seen[0] < called[0]:
                self._require(undos[second] < undos[first], "order", f"step {first} is undone before {second}")


class _Rollbacks(_Checker):
    """A session in which `main` can take the other roles back. Its result tells which execution has survived."""

    def check(self, result: Any) -> None:
        session, ops = self._session, self._program.ops
        self._check_session()
        surviving = self._check_result(ops, result) if session.status == "completed" else {}
        for op in walk(ops):
            values = [event.value for event in session.of("value", op.id)]
            if op.id in surviving and not isinstance(op, Checkpoint):
                self._require(surviving[op.id] in values, "result", f"{op.kind} {op.id} never gave its result")
                self._check_value(op, surviving[op.id])
            if isinstance(op, Step):
                self._executions(op, is_exposed=True).check_repeated(surviving.get(op.id))
        self._check_bounds()
        session.check_reports()

    def _explains(self, pause: str) -> bool:
        for step in (op for op in walk(self._program.ops) if isinstance(op, Step)):
            is_named = re.search(rf"rolled back across step `{step.name}\b", pause)
            if is_named and self._session.of("begin", step.id) and (step.recovery != "idempotent" or step.compensate):
                return True
        if "rolled back across child" in pause:
            # Only a child that has run with an earlier input can be left over.
            return any(self._children(op) for op in walk(self._program.ops) if isinstance(op, Child))
        return super()._explains(pause)

    def _may_differ(self, first: Event, second: Event) -> bool:
        """A rollback to the start of `main` renews its first UUID."""
        starts = (it for it in self._session.of("start", 0) if it.role == "main" and first < it < second)
        is_renewed = first.id == self._program.first_draw and any(not start.value[0] for start in starts)
        return is_renewed or super()._may_differ(first, second)

    def _check_bounds(self) -> None:
        """Nothing is undone unless `main` has restarted, a role has gone down, or the session stops."""
        session = self._session
        if session.is_stopped or "fragile" in session.history.struck or session.failures("fragile"):
            return
        if session.failures("main") == 0 and sum(start.role == "main" for start in session.of("start", 0)) == 1:
            for step in (op for op in walk(self._program.ops) if isinstance(op, Step) and not op.timeout):
                self._require(not session.of("undo", step.id), "undo", f"step {step.id} was undone without a rollback")
