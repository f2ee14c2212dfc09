"""Turns an outline into a plan in which an operator repairs one step. Only the Python interpreter runs these."""

from __future__ import annotations

from copy import deepcopy

from ...dice import Dice
from . import Action, Plan, Round, walk
from .complications import PERSISTENT, complicate

_NAME = "t"


def repairable(outline: Plan) -> Plan:
    """Returns the same plan for the same outline. It is deterministic, so that the role must ask for the step again."""
    rounds = [Round(deepcopy(round.variants[:1]), round.saves) for round in outline.rounds]
    plan = complicate(Plan(rounds, outline.shape, "replay", outline.ending, seed=outline.seed))
    return _Repairs(plan).plan()


class _Repairs(Dice):
    def __init__(self, plan: Plan) -> None:
        super().__init__(f"repairs {plan.seed}", max(action.id for action in plan.actions()))
        self._plan = plan
        self._last = plan.rounds[-1].variants[0]

    def plan(self) -> Plan:
        plan = self._plan
        plan.operation, plan.trigger = "", ""
        if self._chance(0.4):
            self._add_uncaught_failure()
        else:
            self._choose_step()
        if self._chance(0.3):
            plan.ending = "fail"
        return plan

    def _choose_step(self) -> None:
        """The operator gives it a result when the session waits, or while it is in trouble."""
        # The helper's checkpoint after an exchange puts earlier steps out of reach.
        exchanges = [at + 1 for at, action in enumerate(self._last) if action.kind == "exchange" and self._chance(0.5)]
        steps = [it for it in walk(self._last[max(exchanges, default=0) :]) if it.kind in ("step", "read")]
        if not steps:
            steps = [self._step(self._pick("step", "read"))]
            self._last += steps
        step = self._pick(*steps)
        step.name = _NAME
        if self._chance(0.4):
            self._trouble(step, "refuse", "decline", "reset", "hang", "late", "unstorable", "slow")
        # A success with a compensation takes no result.
        step.reversible &= step.may_fail or self._chance(0.2)
        self._last += [self._step("step") for _ in range(self._pick(0, 1, 1))]
        self._last.append(Action("question", self._id()))
        self._plan.operation, self._plan.trigger = "rewind", self._pick("wait", "trouble" if step.trouble else "wait")
        if self._plan.trigger == "trouble" and step.trouble in ("refuse", "decline", "late"):
            # The ledger does not have the request yet.
            step.dependent = step.drawn = False
        self._plan.repaired = step.id

    def _add_uncaught_failure(self) -> None:
        """The session pauses with each kind of hint: the step is the last call, or a read or an unlock follows it."""
        step = self._step("step")
        step.name, step.uncaught = _NAME, True
        self._trouble(step, "refuse", "refuse", "reset", "reset", "hang", "late")
        body, cleanup = [step], self._pick("", "read", "read", "step")
        if cleanup == "step":
            body.insert(0, self._step("step"))
            body[0].name = "lock"
        self._last.append(Action("try", self._id(), branches=[body, [self._step(cleanup)]]) if cleanup else step)
        self._last.append(self._step("step"))
        self._plan.repaired = step.id

    def _step(self, kind: str) -> Action:
        step = Action(kind, self._id(), name=self._pick("a", "b"), function="buy", recovery="idempotent")
        step.dependent = self._chance(0.7)
        if kind == "step":
            step.recovery = self._pick("idempotent", "idempotent", "lookup", "none")
            step.reversible = self._chance(0.4)
        return step

    def _trouble(self, step: Action, *troubles: str) -> None:
        step.trouble, step.retries = self._pick(*troubles), self._pick(0, 0, 2)
        step.troubles = self._pick(step.retries + 1, step.retries + 1, 3 * (step.retries + 1), PERSISTENT)
