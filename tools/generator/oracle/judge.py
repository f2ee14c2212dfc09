"""Compares the outside world with the promise. It uses no clock, and knows neither the rollbacks nor their lines."""

from __future__ import annotations

import re
from collections import Counter
from itertools import permutations, product

from ..history import Violation
from .evidence import Evidence, Receipt, Report
from .plans import CALLS, Plan, walk
from .runs import ClaimedRun


def check(plan: Plan, evidence: Evidence) -> list[Violation]:
    """Returns the rules that a session has broken."""
    return list(dict.fromkeys(_Judge(plan, evidence).check()))


def _commuting(plan: Plan) -> set[tuple[str, str]]:
    """The pairs of actions that some variant runs concurrently, so that either order is that of a run."""
    branches = (pair for action in plan.actions() for pair in permutations(action.branches, 2))
    return {(str(one.id), str(other.id)) for pair in branches for one, other in product(*pair)}


class _Judge:
    def __init__(self, plan: Plan, evidence: Evidence) -> None:
        self._plan, self._evidence = plan, evidence
        self._original = evidence.original or Evidence("")
        self._actions = {str(action.id): action for action in plan.actions() if action.kind in CALLS}
        self._own, self._undos = evidence.receipts("effect"), evidence.receipts("undo")
        self._effects = self._original.receipts("effect") | self._own
        self._live = [it for it in self._own if it not in self._undos and self._actions[it.id].kind != "read"]
        self._is_rewound = "rewind" in evidence.operations
        self._violations: list[Violation] = []

    def check(self) -> list[Violation]:
        evidence = self._evidence
        self._check_keys()
        self._check_undos()
        self._check_repeats()
        self._check_need()
        if evidence.status not in self._endings():
            self._require(False, "status", f"the session is {evidence.status}")
        elif evidence.status == "completed":
            self._check_run(ClaimedRun(self._plan, evidence.result))
        else:
            reversible = [it for it in self._live if self._actions[it.id].reversible]
            told = [request for request, events in evidence.receipts("unknown").items() for _ in events]
            for receipt in self._unreported(reversible, told):
                self._require(False, "uncompensated", f"{receipt} stays in a session that is {evidence.status}")
        return self._violations

    def _endings(self) -> set[str]:
        endings = {"failed" if self._plan.ending == "fail" and not self._evidence.original else "completed"}
        # A plan no longer fails once the client has asked for a fork.
        if any(event.event == "fork" for event in self._evidence.events):
            endings.add("completed")
        return endings | {"cancelled"} if "cancel" in self._evidence.operations else endings

    def _check_keys(self) -> None:
        """An external system takes a second request with one key for a retry, if it supports keys at all."""
        used = {*self._evidence.used_keys, *(it.key for it in self._original.receipts("effect"))}
        for receipt, events in self._own.items():
            action = self._actions[receipt.id]
            if action.kind != "read":
                self._require(receipt.key not in used, "key", f"{receipt} has the key of another request or session")
                self._require(len(events) == 1 or action.recovery == "idempotent", "twice", f"{receipt} ran twice")
                used.add(receipt.key)

    def _check_undos(self) -> None:
        for receipt, (undo, *_) in self._undos.items():
            if receipt not in self._own:
                self._require(False, "foreign", f"{receipt} is undone, but is not an effect of this session")
                continue
            self._require(self._own[receipt][-1] < undo, "key", f"{receipt} ran again after its compensation")
            for dependent in (it for it in self._undos if it.basis == receipt.key):
                self._require(self._undos[dependent][0] < undo, "undo order", f"{receipt} is undone before {dependent}")

    def _check_repeats(self) -> None:
        """A report does not allow an equal step to run again. Only an operator does."""
        if self._is_rewound or self._evidence.pauses:
            return
        variants = [variant for round in self._plan.rounds for variant in round.variants]
        for request, count in Counter(it.request for it in self._live).items():
            action = self._actions[request.id]
            if count > 1 and action.kind != "child":
                most = max(sum(it.id == action.id for it in walk(variant)) for variant in variants)
                self._require(count <= most, "repeat", f"{request} has {count} effects")

    def _check_need(self) -> None:
        evidence, mode = self._evidence, self._plan.mode
        for pause in evidence.pauses:
            self._require(mode in ("report", "pause") and "rolled back" in pause, "needless pause", pause)
        # These end an execution before it has repeated the effects of an earlier one, or finished its own.
        is_cut_short = self._is_rewound or "cancel" in evidence.operations
        is_in_doubt = evidence.status != "completed" and evidence.receipts("unknown")
        can_undo_all = all(it.kind == "read" or (it.reversible and it.recovery != "none") for it in self._actions.values())
        if can_undo_all or (mode in ("replay", "patient") and not is_cut_short and not is_in_doubt):
            self._require(not evidence.orphans, "needless report", f"{evidence.orphans} is reported")
        if mode == "pause" and evidence.status == "completed" and not is_cut_short:
            self._require(evidence.pauses or not evidence.orphans, "no pause", f"{evidence.orphans} is only reported")

    def _check_run(self, run: ClaimedRun) -> None:
        self._violations += run.violations
        undone = self._original.receipts("undo") | self._undos
        for receipt in run.receipts:
            self._require(receipt in self._effects, "missing", f"{receipt} is in the result, but never happened")
            self._require(receipt not in undone, "undone", f"{receipt} is in the result, but was undone")
        surplus = [it for it in self._live if it not in run.receipts and not self._is_repeated_on_request(it)]
        for receipt in self._unreported(surplus, run.unknown):
            self._require(False, "surplus", f"{self._actions[receipt.id].kind} {receipt} stays, and is not reported")
        is_warned = any("URL of a callback" in pause for pause in self._evidence.pauses + self._original.pauses)
        for receipt, posted in run.posts:
            self._require(posted == receipt or is_warned, "callback", f"the callback of {posted} counts for {receipt}")
        if run.receipts.keys() <= self._effects.keys():
            self._check_order(run)
        self._check_shown(run)

    def _is_repeated_on_request(self, receipt: Receipt) -> bool:
        """A deterministic role stores no start of a plain idempotent step, so a rewind repeats it without listing it."""
        action = self._actions[receipt.id]
        is_plain = action.kind != "child" and action.recovery == "idempotent" and not action.reversible
        return is_plain and self._is_rewound and self._plan.mode == "replay"

    def _check_order(self, run: ClaimedRun) -> None:
        commuting = _commuting(self._plan)
        reports = self._evidence.orphans + self._original.orphans
        # A rewind keeps the children that have completed.
        reports += [it for it in self._evidence.rewound + self._original.rewound if ":" in it.name]
        for later, past in run.receipts.items():
            is_read = self._actions[later.id].kind == "read"
            happened = self._effects[later][-1 if is_read else 0]
            for earlier in past:
                if self._actions[earlier.id].kind == "read" or (earlier.id, later.id) in commuting:
                    continue
                if happened < self._effects[earlier][0]:
                    is_reported = any(self._names(report, it) for report in reports for it in (earlier, later))
                    detail = f"{self._actions[later.id].kind} {later} follows {earlier}, but happened before it"
                    self._require(is_reported, "stale read" if is_read else "order", detail)

    def _check_shown(self, run: ClaimedRun) -> None:
        evidence = self._evidence
        for kind, seen in (("publish", evidence.published), ("label", evidence.label)):
            last = run.shown[kind][-1] if run.shown[kind] else None
            self._require(seen == last, kind, f"the client sees {seen}, but the last `{kind}` was {last}")
        expected, outputs = run.shown["output"], evidence.outputs
        # Released outputs stay after a rewind, and stay with the original of a fork.
        if self._is_rewound:
            remaining = iter(outputs)
            is_right = all(it in remaining for it in expected)
        else:
            is_right = outputs == expected[len(expected) - len(outputs) if evidence.original else 0 :]
        self._require(is_right, "outputs", f"the outputs are {outputs}, not {expected}")

    def _unreported(self, effects: list[Receipt], unknown: list[Receipt]) -> list[Receipt]:
        """Each report, and each `OutcomeUnknown`, accounts for one effect. Returns those outside a maximum matching."""
        notices: list[Report | Receipt] = [*unknown, *self._evidence.orphans, *self._evidence.rewound]
        matched: dict[int, Receipt] = {}

        def assign(effect: Receipt, tried: set[int]) -> bool:
            for index, notice in enumerate(notices):
                fits = self._names(notice, effect) if isinstance(notice, Report) else notice == effect.request
                if fits and index not in tried:
                    tried.add(index)
                    if index not in matched or assign(matched[index], tried):
                        matched[index] = effect
                        return True
            return False

        return [effect for effect in effects if not assign(effect, set())]

    def _names(self, report: Report, receipt: Receipt) -> bool:
        event = self._effects[receipt][0]
        if event.session:
            return report.name == event.session
        shown = re.search(r"(\d+)\|(\d+)\|([^|]*)\|", report.arguments)
        has_arguments = shown is None or shown.groups() == receipt[:3]
        has_role = report.role.startswith("helper") == (event.role == "helper")
        return has_role and report.name == self._actions[receipt.id].name and has_arguments

    def _require(self, condition: object, rule: str, detail: str) -> None:
        if not condition:
            self._violations.append(Violation(rule, f"{'in the fork, ' if self._evidence.original else ''}{detail}"))
