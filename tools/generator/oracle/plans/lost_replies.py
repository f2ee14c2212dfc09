"""Adds to a plan a provider that acts and then loses its reply, and roles that repeat a failed step themselves."""

from __future__ import annotations

from copy import deepcopy
from typing import Any

from ...dice import Dice
from . import Action, Plan
from .complications import PERSISTENT


def lose_replies(plan: Plan) -> Plan:
    """Returns the same plan for the same one."""
    return _LostReplies(deepcopy(plan)).plan()


class _LostReplies(Dice):
    def __init__(self, plan: Plan) -> None:
        super().__init__(f"lost replies {plan.seed}")
        self._plan = plan

    def plan(self) -> Plan:
        """The copies of a call are treated alike, so that they stay equal."""
        actions, share = list(self._plan.actions()), self._pick(0, 0.3, 0.6)
        steps = {it.id: it for it in actions if it.kind == "step"}
        changes = {id: self._change(step) for id, step in steps.items() if self._chance(share)}
        for action in actions:
            vars(action).update(changes.get(action.id, {}))
        return self._plan

    def _change(self, step: Action) -> dict[str, Any]:
        if step.may_time_out:
            return {"repeats": 2}
        # A patient plan needs no report, so its steps must succeed in the end.
        if self._plan.mode == "patient":
            return {"trouble": "lost", "troubles": self._pick(1, 2), "repeats": 2}
        return {"trouble": "lost", "troubles": self._pick(1, 1, 2, 4, PERSISTENT), "repeats": self._pick(0, 2, 2)}
