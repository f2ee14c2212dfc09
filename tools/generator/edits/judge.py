"""Compares the outside world, and what the client was told, with the promise about edits. It knows no rule of matching.

A program is *safe* if its new code repeats the requests up to the stop, as it does after a harmless or patched edit.
The rules require:

* `request`, `missing`, `shared`: each receipt in the result is an effect of exactly that request, unless its step is
  reported.
* `repeat`: no request has more effects than either version asks for, even with a report.
* `key`, `surplus`: one request for each key, and no effect outside the result, unless its step is reported.
* `data`: no effect that neither version asks for.
* `draw`: each draw keeps its value, and differs from the others.
* `undo`, `undone`, `uncompensated`: a failing session, and no other, undoes its effects with their original arguments.
* `needless pause`, `needless report`, `run`: a safe program ends in silence, with the expected branch of each patch.
* `no pause`, `late pause`: under `on_change="pause"`, a change pauses the session before any new effect.
* `verdict`, `move`, `needless doubt`: the verdict equals the real replay, only `differs` strands a session, and
  declared steps are never `unchecked`.
* `skipped wait`: a session whose open wait was removed pauses, or is reported.
* `status`: no session fails or hangs because of an edit.

The promise has three limits, which the judge allows:

* If the request of an opaque call has changed, the trial's warning counts as a report.
* A program is *racy* if it makes opaque calls of one name in no fixed order. It may pause, report or warn in its log
  without an edit, and two of its replays need not agree.
* In a *late stop*, a replay ends as `changed` or `unchecked`, as its trial did, and a live call then fits a taken
  record better. No trial reaches that call.
"""

from __future__ import annotations

from collections import Counter
from dataclasses import dataclass, field
from typing import NamedTuple

from ..history import Violation
from ..oracle.evidence import Evidence, Receipt
from .cases import Case, requests


class Verdict(NamedTuple):
    """What a trial has said about a session."""

    name: str
    reason: str = ""


@dataclass
class Outcome(Evidence):
    """The result is a list of requests, each with its receipt if it has one.

    Attributes:
        verdict: None if the session was over before the edit.
        has_moved: Whether it has moved to the new version by itself, where sessions do that.
        warnings: The lines of its log about calls that a replay may swap.
    """

    reason: str = ""
    verdict: Verdict | None = None
    has_moved: bool | None = None
    warnings: list[str] = field(default_factory=list)


def check(case: Case, outcome: Outcome, on_change: str) -> list[Violation]:
    """Returns the rules that a session has broken."""
    return list(dict.fromkeys(_Judge(case, outcome, on_change == "pause").check()))


def is_late_stop(case: Case, outcome: Outcome) -> bool:
    """Whether the replay ended with the warning that its trial gave, and a live call then fitted a taken record better.

    A trial runs no step and gets no answer, so it cannot see that call.
    """
    if case.is_safe or not outcome.verdict or outcome.status != "paused" or "in another order" not in outcome.reason:
        return False
    if outcome.verdict.name == "unchecked":
        return any(step.is_opaque and step.name in outcome.reason for step in case.new.steps())
    return outcome.verdict.name == "changed" and bool(outcome.orphans)


def _planned(receipt: Receipt) -> Receipt:
    """The request as the source determines it: without its key, and without a drawn or exempt value."""
    return receipt.request._replace(basis=receipt.basis.partition("=")[0])


def _compared(receipt: Receipt) -> Receipt:
    return _planned(receipt) if receipt.basis.startswith("exempt") else receipt.request


def _text(receipt: Receipt) -> str:
    return f"{receipt.function}({receipt.id}, {receipt.argument}, {receipt.basis!r})"


class _Judge:
    def __init__(self, case: Case, outcome: Outcome, must_pause: bool) -> None:
        self._case, self._outcome, self._must_pause = case, outcome, must_pause
        self._steps = case.old.steps() + case.new.steps()
        reads = {step.service for step in self._steps if step.recovery == "readonly"}
        self._receipts = outcome.receipts("effect") | outcome.receipts("answer")
        self._effects = [it for it in outcome.receipts("effect") if it.function not in reads]
        self._is_paused = outcome.status == "paused"
        self._violations: list[Violation] = []

    def check(self) -> list[Violation]:
        outcome = self._outcome
        self._check_need()
        self._check_effects()
        self._check_undos()
        has_failed_as_planned = outcome.status == "failed" and "as planned" in outcome.reason
        if self._is_paused:
            self._check_pause()
        elif has_failed_as_planned if self._case.new.fails else outcome.status == "completed":
            self._check_result()
        else:
            self._require(False, "status", f"the session is {outcome.status}: {outcome.reason}")
        if outcome.verdict:
            self._check_verdict(outcome.verdict)
        return self._violations

    def _check_need(self) -> None:
        outcome = self._outcome
        if self._case.is_safe or (outcome.verdict is None and not self._case.is_racy):
            self._require(not self._is_paused, "needless pause", outcome.reason)
            self._require(not outcome.orphans, "needless report", f"{outcome.orphans} is reported")
        elif self._must_pause and not self._case.is_racy:
            self._require(self._is_paused or not outcome.orphans, "no pause", f"{outcome.orphans} is only reported")
        if self._case.edit == "removed wait" and outcome.verdict and not self._case.is_racy:
            is_told = self._is_paused or (outcome.orphans and not self._must_pause)
            self._require(is_told, "skipped wait", "the session has left its open wait without an answer")

    def _check_effects(self) -> None:
        allowed = requests(self._case.old_run) | requests(self._case.new_run)
        for receipt in self._receipts:
            self._require(_planned(receipt) in allowed, "data", f"neither version asks for {_text(receipt)}")
        keyed = {(_planned(it), it.key) for it in self._effects if _planned(it) in allowed}
        for request, count in Counter(request for request, _ in keyed).items():
            is_right = count <= allowed[request] or self._is_unchecked(request)
            self._require(is_right, "repeat", f"{_text(request)} has {count} effects")
        owners: dict[str, Receipt] = {}
        for receipt in self._effects:
            owner = owners.setdefault(receipt.key, receipt)
            is_right = _compared(owner) == _compared(receipt) or self._is_told(receipt)
            self._require(is_right, "key", f"{_text(receipt)} has the key of {_text(owner)}")
        asked = [Receipt.parse(request) for request, _ in self._outcome.result or ()]
        draws = {it.basis for it in [*self._receipts, *asked] if it.basis.startswith("draw")}
        names, uuids = {it.partition("=")[0] for it in draws}, {it.partition("=")[2].partition("/")[0] for it in draws}
        self._require(len(names) == len(uuids) == len(draws), "draw", f"the session has drawn {sorted(draws)}")

    def _check_undos(self) -> None:
        done = {(_compared(it), it.key) for it in self._effects}
        for undo in self._outcome.receipts("undo"):
            self._require((_compared(undo), undo.key) in done, "undo", f"{_text(undo)} is undone, but never happened")
            self._require(self._case.new.fails or self._outcome.status == "failed", "undone", f"{_text(undo)} is undone")

    def _check_pause(self) -> None:
        """An interrupted step may finish before the replay stops, because its request is a recorded one."""
        outcome = self._outcome
        edits = [event for event in outcome.events if event.event == "edit"]
        if not self._must_pause or not edits or self._case.is_racy:
            return
        if is_late_stop(self._case, outcome) and not outcome.orphans:
            return
        held = {(_compared(it), it.key) for it in outcome.receipts("halt")}
        for receipt in self._effects:
            is_old = self._receipts[receipt][0] < edits[0] or (_compared(receipt), receipt.key) in held
            self._require(is_old, "late pause", f"{_text(receipt)} precedes the pause: {outcome.reason}")

    def _check_result(self) -> None:
        case, result = self._case, self._outcome.result
        if case.is_safe:
            asked, planned = Counter(_planned(Receipt.parse(request)) for request, _ in result), requests(case.new_run)
            difference = ", ".join(map(_text, (asked - planned) + (planned - asked)))
            self._require(asked == planned, "run", f"the result differs from the new code's run in {difference}")
        keys: set[str] = set()
        for request, receipt in (map(Receipt.parse, pair) for pair in result if pair[1]):
            is_right = _compared(request) == _compared(receipt) or self._is_told(request)
            self._require(is_right, "request", f"{_text(request)} is answered by {_text(receipt)}")
            self._require(receipt in self._receipts, "missing", f"{_text(receipt)} never happened")
            self._require(receipt.key not in keys, "shared", f"{_text(receipt)} answers two requests")
            keys.add(receipt.key)
        undone = {undo.key for undo in self._outcome.receipts("undo")}
        reversible = {step.service for step in self._steps if step.is_reversible}
        for effect in (it for it in self._effects if it.key not in undone):
            if effect.key not in keys:
                self._require(self._is_reported(effect), "surplus", f"{_text(effect)} stays, and is not reported")
            elif case.new.fails:
                self._require(effect.function not in reversible, "uncompensated", f"{_text(effect)} stays")

    def _check_verdict(self, verdict: Verdict) -> None:
        outcome = self._outcome
        said = f"the trial said {verdict.name} ({verdict.reason})"
        has_closures = any(step.style not in ("declared", "model") for step in self._steps)
        has_closures |= self._case.old.model_of("holder") is not None
        self._require(verdict.name != "unchecked" or has_closures, "needless doubt", said)
        if self._case.is_racy:
            return
        has_stopped = self._is_paused and not is_late_stop(self._case, outcome)
        has_other_timer = self._case.old.reminder != self._case.new.reminder
        real = "differs" if has_stopped else "changed" if outcome.orphans or has_other_timer else "same"
        agrees = real == ("same" if verdict.name == "unchecked" else verdict.name)
        self._require(agrees, "verdict", f"{said}, the replay {real} ({outcome.orphans or ''}{outcome.reason})")
        if outcome.has_moved is not None:
            fate = "has moved" if outcome.has_moved else "is stranded"
            self._require(outcome.has_moved == (verdict.name != "differs"), "move", f"{said}, but the session {fate}")

    def _is_told(self, request: Receipt) -> bool:
        return self._is_reported(request) or self._is_unchecked(request)

    def _is_reported(self, request: Receipt) -> bool:
        """One report stands for all calls of its name."""
        return any(request.function in report.name for report in self._outcome.orphans)

    def _is_unchecked(self, request: Receipt) -> bool:
        """Whether the request cannot be compared, may have changed, and the user was warned of that."""
        case, verdict = self._case, self._outcome.verdict
        if case.is_safe or not any(step.is_opaque and step.service == request.function for step in self._steps):
            return False
        if self._is_reported(request) or any(request.function in line for line in self._outcome.warnings):
            return True
        # A race needs no edit and so meets no trial. The order of a set leaves no trace that a session could report.
        is_hidden = case.old.body != case.new.body or case.edit == "timestamps" or any("set" in it.mode for it in case.past)
        return is_hidden and verdict is not None and verdict.name != "same"

    def _require(self, condition: object, rule: str, detail: str) -> None:
        if not condition:
            self._violations.append(Violation(rule, detail))
