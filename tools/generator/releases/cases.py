"""Turns a generated program into one whose outcome does not depend on timing.

The programs have no kills, timeouts or evictions, and each race has one possible winner. Only a pause, which stops the
other roles wherever they are, still depends on timing. With `--previous OLD_BINARY old/clients/python`, a paused
program that differs runs up to 410 more times on the old release, and passes only if one of those runs has exactly the
new outcome. The programs gain compensations that read changed objects, and in Python objects that hold a connection
across a replay. Both have the declarations without which a session would pause.
"""

from __future__ import annotations

from dataclasses import dataclass

from .. import programs
from ..dice import Dice
from ..programs import Booking, Child, Ending, Op, Program, Purchase, Round, Sleep, Step, Tasks
from . import scenarios

HOLDERS = {
    "python": ("argument", "keyword", "partial", "closure", "variable", "receiver", "loop", "default", "result"),
    "typescript": ("closure", "variable", "receiver", "loop", "result"),
}
MEMORIES = ("number", "token", "list", "data")
_FIRST_ADDED_ID = 1000
_HOUR_MS = 3_600_000


@dataclass
class Case:
    """A program or the name of a scenario. Scenarios have negative seeds."""

    seed: int
    program: Program
    scenario: str | None = None


def of_scenarios() -> list[Case]:
    """The workflows and the schedules."""
    return [Case(-number, Program([]), name) for number, name in enumerate([*scenarios.WORKFLOWS, *scenarios.SCHEDULES], 1)]


def generate(seed: int, language: str) -> Case:
    """Returns the same case for the same arguments."""
    return Case(seed, _Rewriter(seed, language).program())


class _Rewriter(Dice):
    def __init__(self, seed: int, language: str) -> None:
        super().__init__(f"releases {seed}", _FIRST_ADDED_ID)
        self._program, self._language = programs.generate(seed), language
        self._has_faults = self._chance(0.7)

    def program(self) -> Program:
        program = self._program
        ending: Ending = self._pick("return", "fail", "cancel")
        if ending != "return":
            del program.ops[self._random.randint(1, len(program.ops)) :]
        program.ops, program.ending, program.cancel_ms = self._ops(program.ops), ending, 0
        for _ in range(self._pick(0, 1, 1, 2)):
            self._add_purchase()
        # A rollback would repeat the first step, and not replay it.
        if self._language == "python" and not program.rollback and self._chance(0.5):
            booking = Booking("booking", self._id(), self._pick(*MEMORIES))
            program.ops.insert(self._random.randint(0, len(program.ops)), booking)
        if ending == "cancel":
            program.ops.append(Op("halt", self._id()))
        # Only a reply shows that the setup has ended, and only a rollback or a deadline can come before that.
        kinds = {op.kind for op in program.ops}
        is_awaited = "helper" in kinds and "timed" not in kinds and not program.rollback
        program.setup = [*self._ops(program.setup), self._separator()] if is_awaited else []
        return program

    def _add_purchase(self) -> None:
        main = self._program.ops
        ops = self._pick(main, *(op.ops for op in main if isinstance(op, Round) and not op.abandon))
        purchase = Purchase("purchase", self._id(), self._pick(*HOLDERS[self._language]), self._pick(0, 25, 60, 60))
        at = self._random.randint(0, len(ops))
        may_be_saved = ops is not main or self._program.rollback or any(op.kind == "checkpoint" for op in ops[at:])
        if self._language == "typescript" and may_be_saved:
            # That SDK can save only a named compensation, which gets nothing but the result.
            purchase.holder = "result"
        ops.insert(at, purchase)

    def _ops(self, ops: list[Op]) -> list[Op]:
        return [new for op in ops for new in self._op(op)]

    def _op(self, op: Op) -> list[Op]:
        if isinstance(op, Tasks):
            return self._tasks(op)
        if isinstance(op, Step):
            self._step(op)
        elif isinstance(op, Round):
            op.abandon &= self._has_faults
            # A busy machine may miss any deadline, so only an empty round that never replies has one.
            if op.kind == "timed" and not op.abandon:
                op.kind = "helper"
            op.ops = [] if op.kind == "timed" else self._ops(op.ops)
        elif isinstance(op, Child):
            op.program.ops = self._ops(op.program.ops)
        return [op] if self._has_faults or op.kind != "raise" else []

    def _tasks(self, op: Tasks) -> list[Op]:
        op.branches = [self._ops(branch) for branch in op.branches]
        if self._program.rollback:
            # The order of concurrent effects decides which of them a rollback keeps.
            return [inner for branch in op.branches for inner in branch]
        if op.kind == "race":
            op.branches[1:] = [[Sleep("sleep", self._id(), _HOUR_MS)]]
        return [op, self._separator()]

    def _separator(self) -> Op:
        """A restart retries a failed step if that was the role's last call, which concurrent tasks would leave to chance."""
        return Sleep("sleep", self._id(), 1)

    def _step(self, step: Step) -> None:
        """A kill would hit other programs, and any call may time out. A lost connection leaves the same doubt."""
        if not self._has_faults:
            step.crash, step.errors, step.lookup_errors = None, 0, 0
        elif step.crash or step.timeout:
            step.crash = "lost request" if step.crash == "before" or step.timeout == "hang" else "lost reply"
        step.timeout = None
