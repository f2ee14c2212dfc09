"""Reads a session's result as a run of its plan without failures."""

from __future__ import annotations

from typing import Any

from ...history import Violation
from ..evidence import Receipt
from ..plans import CALLS, FAILURES, HOUR_MS, Action, Plan


def _explains(action: Action, failure: str) -> bool:
    if failure == "unknown":
        # A lookup has the step's timeout.
        return action.recovery == "none" or (action.recovery == "lookup" and action.may_time_out)
    causes = {"error": ("refuse", "decline", "reset", "lost"), "timeout": ("hang", "late"), "unstorable": ("unstorable",)}
    return action.may_fail and action.trouble in causes[failure]


class ClaimedRun:
    """The run that a result describes.

    Attributes:
        receipts: Each receipt, with those that its role or a sender had got before the request.
        failures: The requests that ended in an exception, with its kind. They lack their draws.
        posts: The receipt of each step that handed out a URL, with the one that was posted to it.
        shown: The subjects of `publish`, `label` and `output`, in order.
        violations: The values that no such run has.
    """

    def __init__(self, plan: Plan, result: list[Any]) -> None:
        self.receipts: dict[Receipt, frozenset[Receipt]] = {}
        self.failures: list[tuple[Receipt, str]] = []
        self.posts: list[tuple[Receipt, Receipt]] = []
        self.shown: dict[str, list[str]] = {"publish": [], "label": [], "output": []}
        self.violations: list[Violation] = []
        self._doubts: dict[int, frozenset[Receipt]] = {}
        """By the id of a call that has failed after it may have acted: the receipts before it. An equal call continues it."""
        past: frozenset[Receipt] = frozenset()
        for round, (variant, values) in zip(plan.rounds, result, strict=True):
            past = self._follow(round.variants[variant], values, past, "")

    def _follow(self, actions: list[Action], values: list[Any], past: frozenset[Receipt], basis: str) -> frozenset[Receipt]:
        self._require(len(actions) == len(values), "message", f"{values} answers other actions")
        for action, value in zip(actions, values):
            if action.kind == "try":
                for block, results in zip(action.branches, value):
                    past = self._follow(block, results, past, basis)
            elif action.branches:
                self._require(len(action.branches) == len(value), "message", f"{value} answers other branches")
                past = past.union(*[self._follow(*branch, past, basis) for branch in zip(action.branches, value)])
            elif action.kind not in CALLS:
                self._observe(action, value)
            elif receipt := self._call(action, value, basis if action.dependent else ""):
                self._require(receipt not in self.receipts, "shared", f"{receipt} answers two requests")
                self.receipts[receipt] = self._doubts.pop(action.id, past) & past
                past |= {receipt}
                basis = basis if action.kind == "child" else receipt.key
            elif value != "error" or action.trouble == "lost":
                self._doubts.setdefault(action.id, past)
        return past

    def _call(self, action: Action, value: Any, basis: str) -> Receipt | None:
        asked = Receipt(str(action.id), str(action.argument), basis, "", action.function, "")
        if value in FAILURES:
            self._require(_explains(action, value), value, f"{asked} has failed without a cause")
            self.failures.append((asked, value))
            return None
        receipt = Receipt.parse(value[0] if action.kind == "callback" else value)
        self._require(receipt.request._replace(url="") == asked, "request", f"{asked} is answered by {receipt}")
        if action.kind == "callback":
            self.posts.append((receipt, Receipt.parse(value[1])))
        return receipt

    def _observe(self, action: Action, value: Any) -> None:
        subject = f"{action.id}|{action.argument}"
        if action.kind in ("question", "approval"):
            self._require(value == subject, "answer", f"the answer about {value} counts for {action.kind} {subject}")
        if action.kind == "expiry":
            self._require(value is None, "signal", f"wait {action.id} got a signal that was not sent")
        if action.kind == "race":
            self._require(action.durations[value] != HOUR_MS, "timer", f"an hour has passed in race {action.id}")
            self._require(action.durations[value] != 0, "signal", f"race {action.id} got a signal that was not sent")
        if (kind := "publish" if action.kind == "approval" else action.kind) in self.shown:
            self.shown[kind].append(subject)

    def _require(self, condition: bool, rule: str, detail: str) -> None:
        if not condition:
            self.violations.append(Violation(rule, detail))
