"""Compares the outside world with the promise. It uses no clock, and does not know the lines of the rollbacks.

The rules require:

* `request`, `missing`, `undone`, `shared`: each receipt in the result is a live effect of exactly that request.
* `surplus`, `uncompensated`: any other live effect is reported. A failed or cancelled session may keep the irreversible
  effects of its last run.
* `doubt`: that includes the effect of a call that never returned.
* `suspicion`: a step that has only raised errors, and lost no reply, is not repeated, looked up or undone.
* `cleanup`: and that of a `try` block whose cleanup a cancellation skipped. Entering `finally` is not enough: its step
  must run.
* `repeat`, `twice`, `key`: no equal effect twice unless a rewind names it, also in a pool, and one request for each
  key.
* `draw`: no UUID is a key again after its compensation, or in a fork.
* `repaired`: an effect that the operator undid stays reported if it is claimed, and is not claimed after `undone=`.
* `order`, `stale read`, `undo order`: effects and reads happen in the result's causal order, and dependents are undone
  first.
* `answer`, `callback`, `timer`, `signal`: a wait ends only by its own answer.
* `vanished`, `deadline`: a delivered callback is in the result or is reported, and an equal question keeps its
  deadline.
* `publish`, `label`, `outputs`: the client sees the surviving run.
* `supplied`: the result has the value of an accepted `--result`. The step does not run again, and its own effect is
  neither compensated nor listed.
* `hint`: a rewind that a hint advises passes no other effect.
* `foreign`: a fork undoes nothing of its original.
* `needless pause`, `needless report`: neither occurs for a step that succeeds after retries, or if idempotent steps are
  all reversible, repeated in order, or chosen before a checkpoint. Those plans have a claim timeout of an hour.

A report is an entry of `orphaned_steps`, and accounts for one effect. An `unclear` entry accounts for as many as it
counts, and counts no step that was refused or has succeeded. One effect needs no report: that of a call which acts and
then raises a refusal, because nothing can notice it. needs.py gives the reason for each case in which a report
is never needless. Refused rewinds, forks and upgrades are counted, but their reasons are not judged.
"""

from __future__ import annotations

from ...history import Violation
from ..evidence import Evidence
from ..plans import Plan
from .case import Case
from .effects import check_keys, check_remains, check_repeats, check_suspicions, check_undos
from .needs import check_pauses, check_reports, check_unclear
from .results import check_run
from .runs import ClaimedRun
from .supplies import as_returned, check_supply
from .waits import check_callbacks, check_deadlines

_STOPS = {"cancel": "cancelled", "terminate": "terminated"}


def check(plan: Plan, evidence: Evidence) -> list[Violation]:
    """Returns the rules that a session has broken."""
    # A role that is lost at about the time of its failure reaches its end twice, and either may have failed the session.
    results = {"completed": [evidence.result], "failed": [event.value for event in evidence.of("ending")]}
    runs: list[ClaimedRun | None] = [ClaimedRun(plan, result) for result in results.get(evidence.status, [])]
    return min((_check(Case(plan, as_returned(evidence), run), evidence) for run in runs or [None]), key=len)


def _check(case: Case, evidence: Evidence) -> list[Violation]:
    plan = case.plan
    check_supply(case, evidence)
    for rule in (check_keys, check_undos, check_repeats, check_suspicions, check_pauses, check_deadlines):
        rule(case)
    if evidence.status in _endings(plan, evidence):
        for rule in (check_run, check_remains, check_reports, check_unclear, check_callbacks):
            rule(case)
    else:
        case.require(False, "status", f"the session is {evidence.status}")
    return list(dict.fromkeys(case.violations))


def _endings(plan: Plan, evidence: Evidence) -> set[str]:
    endings = {status for operation, status in _STOPS.items() if operation in evidence.operations}
    if evidence.of("ending"):
        endings.add("failed")
    # A plan no longer fails once the client has asked for a fork.
    if plan.ending == "return" or evidence.original or evidence.of("fork"):
        endings.add("completed")
    return endings
