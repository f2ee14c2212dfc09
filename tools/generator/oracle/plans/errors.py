"""Chooses the errors with which the providers of a plan fail, before or after they act."""

from __future__ import annotations

from copy import deepcopy
from typing import Any

from ...dice import Dice
from . import REFUSALS, SUSPICIONS, Action, Plan


def vary_errors(plan: Plan) -> Plan:
    """Returns the same plan for the same one."""
    return _Errors(deepcopy(plan)).plan()


class _Errors(Dice):
    def __init__(self, plan: Plan) -> None:
        super().__init__(f"errors {plan.seed}")
        self._plan = plan

    def plan(self) -> Plan:
        """The copies of a call are treated alike, so that they stay equal."""
        actions = list(self._plan.actions())
        changes = {id: self._change(call) for id, call in {it.id: it for it in actions if it.trouble}.items()}
        for action in actions:
            vars(action).update(changes.get(action.id, {}))
        return self._plan

    def _change(self, call: Action) -> dict[str, Any]:
        if call.trouble == "lost":
            return {"error": self._pick("", "504"), "is_lost_early": self._chance(0.3)}
        if call.trouble not in ("refuse", "reset"):
            return {}
        # Nothing notices an effect before a refusal, so those are rare.
        is_refusal = self._chance(0.5 if call.trouble == "refuse" else 0.1)
        may_repeat = call.kind == "step" and self._plan.mode != "patient"
        return {"error": self._pick(*(REFUSALS if is_refusal else SUSPICIONS)), "repeats": self._pick(0, 0, 1) * may_repeat}
