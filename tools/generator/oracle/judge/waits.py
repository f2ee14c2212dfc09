"""The rules for callbacks and deadlines."""

from __future__ import annotations

from itertools import pairwise

from ..evidence import Report
from .case import Case


def is_callback(report: Report) -> bool:
    """Whether a report is about a callback, and not about a step or a child."""
    return report.name == "callback"


def check_callbacks(case: Case) -> None:
    """A post answers only its own callback, and one that was acknowledged is in the run or is reported."""
    evidence, run = case.evidence, case.run
    if run is None:
        return
    is_warned = any("URL of a callback" in pause for pause in evidence.pauses + case.original.pauses)
    for receipt, posted in run.posts:
        case.require(posted == receipt or is_warned, "callback", f"the callback of {posted} counts for {receipt}")
    lost = {it.url for it in evidence.receipts("delivered")} - {posted.url for _, posted in run.posts}
    reports = sum(map(is_callback, evidence.orphans + evidence.rewound))
    case.require(len(lost) <= reports, "vanished", f"{len(lost)} delivered callbacks are lost, and {reports} reported")


def check_deadlines(case: Case) -> None:
    """A question that is asked again keeps its deadline, unless it was answered or rewound."""
    for first, second in pairwise(case.evidence.of("deadline", "answer", "rewind")):
        if first.event == second.event == "deadline" and first.value[0] == second.value[0]:
            moved_ms = second.value[1] - first.value[1]
            case.require(moved_ms == 0, "deadline", f"the deadline of question {first.value[0]} moved by {moved_ms} ms")
