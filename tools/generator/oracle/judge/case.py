"""One session before the judge: its effects, the reports that name them, and the broken rules."""

from __future__ import annotations

from collections.abc import Iterable

from ...history import Violation
from ..evidence import Evidence, Receipt, Report
from ..plans import CALLS, Plan
from .runs import ClaimedRun


class Case:
    """Indexes the evidence.

    Attributes:
        own: The session's effects, and `effects` also those of its original.
        live: Its effects that neither a compensation nor the operator has undone, without reads.
        unanswered: Its live effects whose calls have raised their `error`, and whose roles have never got a result.
        run: What `main` did, if it got to its end.
    """

    def __init__(self, plan: Plan, evidence: Evidence, run: ClaimedRun | None) -> None:
        self.plan, self.evidence, self.run = plan, evidence, run
        self.original = evidence.original or Evidence("")
        self.actions = {str(action.id): action for action in plan.actions() if action.kind in CALLS}
        self.own, self.undos = evidence.receipts("effect"), evidence.receipts("undo")
        self.effects = self.original.receipts("effect") | self.own
        gone = self.undos | evidence.receipts("repair")
        self.live = [it for it in self.own if it not in gone and self.actions[it.id].kind != "read"]
        raised, seen = evidence.receipts("raised"), evidence.receipts("seen")
        self.unanswered = {it for it in self.live if it in raised and it not in seen}
        self.is_rewound = "rewind" in evidence.operations
        self.violations: list[Violation] = []

    def names(self, report: Report, receipt: Receipt) -> bool:
        """Whether a report may be about an effect."""
        event = self.effects[receipt][0]
        if event.session:
            return report.name == event.session
        has_role = report.role.startswith("helper") == (event.role == "helper")
        return has_role and report.name == self.actions[receipt.id].name and report.shown in ((), receipt[:3])

    def is_named(self, receipt: Receipt, reports: Iterable[Report]) -> bool:
        """Whether any of the reports may be about an effect."""
        return any(self.names(report, receipt) for report in reports)

    def is_spent_draw_named(self, receipt: Receipt) -> bool:
        """Whether the effect's key comes from a draw, and the cluster lists its step as compensated."""
        reports = (it for it in self.evidence.orphans + self.original.orphans if it.fate == "compensated")
        return self.actions[receipt.id].drawn and self.is_named(receipt, reports)

    def require(self, condition: object, rule: str, detail: str) -> None:
        """Records a violation unless the condition holds."""
        if not condition:
            self.violations.append(Violation(rule, f"{'in the fork, ' if self.evidence.original else ''}{detail}"))
