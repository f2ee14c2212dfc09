"""The rules for pauses and reports: each needs a cause."""

from __future__ import annotations

import re
from itertools import pairwise

from ..evidence import Report
from ..plans import Action, walk
from .case import Case
from .waits import is_callback

_AFTER_CRASH = "again after a crash has interrupted it"
_EXHAUSTED = re.compile(r"\(failure \d+ at the same place\)|during a rollback, the worker|could not compensate")


def check_pauses(case: Case) -> None:
    """Only a discrepancy or an unsafe repeat pauses a session that has restarts left. Under `on_orphan="pause"`, each discrepancy does."""
    evidence, mode = case.evidence, case.plan.mode
    for pause in evidence.pauses:
        has_cause = mode not in ("replay", "patient") and "rolled back" in pause
        has_cause |= _AFTER_CRASH in pause and any(_is_repeated(case, event.id) for event in evidence.of("unknown"))
        case.require(has_cause or (case.plan.is_fragile and _EXHAUSTED.search(pause)), "needless pause", pause)
    case.require(not evidence.unsafe, "hint", f"a hint advised a rewind past {evidence.unsafe}")
    if mode == "pause" and evidence.status == "completed" and not case.is_rewound and not evidence.pauses:
        for report in evidence.orphans:
            needs_no_pause = _may_be_in_doubt(case, report) or _may_be_taken_over(case, report)
            # A delivery that crosses the withdrawal is listed, but the agent has already continued.
            needs_no_pause |= is_callback(report) and not evidence.has_warned_of_callback
            case.require(needs_no_pause, "no pause", f"{report} is only reported")


def _is_repeated(case: Case, id: int) -> bool:
    """Whether a run has an equal call after this step, which is neither idempotent nor has a lookup."""
    copies = (sum(it.id == id for it in walk(variant)) for round in case.plan.rounds for variant in round.variants)
    action = case.actions[str(id)]
    return action.recovery == "none" and (max(copies) > 1 or action.repeats > 0)


def check_reports(case: Case) -> None:
    """A report needs a rollback that can leave an orphan, or a step that did not succeed."""
    evidence, run = case.evidence, case.run
    if evidence.status == "terminated":
        return
    calls = [it for it in case.actions.values() if it.kind != "read"]
    can_undo_all = all(it.reversible and it.recovery != "none" and not it.may_fail for it in calls)
    # A rollback during a stop is not followed by another execution.
    repeats_all = evidence.status == "completed" and case.plan.mode in ("replay", "patient") and not case.is_rewound
    causes = (_may_be_taken_over, _has_lost_its_retry, _has_lost_its_draw, _is_inherited, _has_raised_into_stop)
    for report in evidence.orphans:
        if is_callback(report):
            has_cause = bool(evidence.rollbacks and evidence.of("delivered"))
        elif any(cause(case, report) for cause in causes):
            has_cause = True
        elif can_undo_all:
            has_cause = False
        elif evidence.rollbacks and not repeats_all:
            has_cause = True
        elif run:
            failed = [request.id for request, _ in run.failures]
            has_cause = any(id in failed for id in _candidates(case, report))
        else:
            seen = {receipt.id for receipt in evidence.receipts("seen")} - _lost_outcomes(case)
            has_cause = case.plan.mode != "replay" or ":" in report.name or not seen.issuperset(_candidates(case, report))
        case.require(has_cause, "needless report", f"{report} is reported")


def check_unclear(case: Case) -> None:
    """An entry counts only steps that have raised an unclear error, and have not succeeded afterwards."""
    raised, seen = case.original.receipts("raised") | case.evidence.receipts("raised"), case.evidence.receipts("seen")
    for report in case.evidence.unclear:
        own = [(it, events) for it, events in raised.items() if case.actions[it.id].is_suspect and case.actions[it.id].name == report.name]
        # The calls that share a draw have one receipt, and keys of their own.
        most = sum(len(events) if case.actions[it.id].drawn else it not in seen for it, events in own)
        case.require(report.steps <= most, "needless report", f"{report} is reported")


def _has_raised_into_stop(case: Case, report: Report) -> bool:
    """An error that was passing through a cleanup when the stop arrived ends its role during the stop, which lists it."""
    last = [it.event for it in case.evidence.of("variant", "raise", "finally") if it.role == report.role][-2:]
    return "a planned failure" in report.arguments and last == ["raise", "finally"] and case.evidence.status == "cancelled"


def _lost_outcomes(case: Case) -> set[str]:
    """The steps whose results `main` has seen under pipelined commit, and that its last replay of their round did not get."""
    starts = case.evidence.of("variant")
    starts = [it for it in starts if it.id == starts[-1].id]
    if not (case.plan.is_pipelined and starts and (case.evidence.has_lost_agent or case.evidence.may_be_taken_over)):
        return set()
    last_seen = {receipt.id: events[-1] for receipt, events in case.evidence.receipts("seen").items()}
    return {id for id, event in last_seen.items() if event.role == "main" and starts[0] < event < starts[-1]}


def _candidates(case: Case, report: Report) -> list[str]:
    """The ids of the steps with an effect that a report may be about."""
    ids = [id for id, action in case.actions.items() if action.name == report.name and action.kind != "read"]
    return [id for id in ids if report.shown[:1] in ((), (id,))]


def _may_be_taken_over(case: Case, report: Report) -> bool:
    """The cluster cannot know that the first process will not act after all."""
    is_at_most_once = any(case.actions[id].recovery != "idempotent" for id in _candidates(case, report))
    return case.evidence.may_be_taken_over and is_at_most_once


def _has_lost_its_retry(case: Case, report: Report) -> bool:
    """A step that has only raised is no pivot. If a rollback takes back a receipt or a URL in its request, no equal request retries it."""
    steps = [case.actions[id] for id in _candidates(case, report)]
    steps = [it for it in steps if it.trouble in ("refuse", "reset") and case.evidence.rollbacks]
    if not report.shown:
        return any(it.bound and _is_taken_back(case, it) for it in steps)
    may_lose_retry = any(report.shown[2] or it.kind == "callback" for it in steps)
    returned = (it for it in case.evidence.receipts("return") if it[:3] == report.shown)
    return may_lose_retry and not any(it.url in report.arguments for it in returned)


def _is_taken_back(case: Case, step: Action) -> bool:
    """Whether a rollback that can change the step's request has come between one of its errors and its next success."""
    if not (step.dependent or step.kind == "callback"):
        return False
    rollback = "variant" if step.kind == "callback" else "undo"
    events = [it.event for it in case.evidence.of("trouble", "return", rollback) if it.id == step.id or it.event == rollback]
    return ("trouble", rollback) in pairwise(events)


def _has_lost_its_draw(case: Case, report: Report) -> bool:
    """Concurrent tasks draw in the order in which they run. A rollback repeats that order only for steps that succeed at once."""
    tasks = (it for action in case.plan.actions() if action.kind == "gather" for task in action.branches for it in walk(task))
    if all(it.kind in ("step", "read", "raise") and not it.trouble for it in tasks):
        return False
    own = [it for it in case.own if it.url.startswith("urn:uuid:") and it.url in report.arguments and case.names(report, it)]
    # A step that keeps its place before another task's lasting effect gets its UUID again, although it was compensated.
    is_spent = report.fate == "compensated" and any(it in case.undos and case.undos[it][0] < case.own[it][-1] for it in own)
    is_swapped = any(other.url == it.url and other.id != it.id for it in own for other in case.own)
    return bool(case.evidence.rollbacks) and (is_spent or is_swapped)


def _is_inherited(case: Case, report: Report) -> bool:
    """A fork lists a step that had failed in its original, and may have acted there."""
    troubled = {str(event.id) for event in case.original.of("trouble")}
    troubled -= {it.id for it in case.original.receipts("seen") if case.actions[it.id].trouble == "slow"}
    return not report.arguments and not troubled.isdisjoint(_candidates(case, report))


def _may_be_in_doubt(case: Case, report: Report) -> bool:
    unknown = {request.id for request in case.evidence.receipts("unknown")}
    return any(case.actions[id].may_fail or case.actions[id].calls > 1 or id in unknown for id in _candidates(case, report))
