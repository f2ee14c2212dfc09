"""The intended differences between the previous release and this build. Each replaces a wrong outcome by the right one."""

from __future__ import annotations

from dataclasses import dataclass

from . import scenarios
from .cases import Case
from .outcomes import Outcome
from .recordings import Recording

GUIDE = "docs/guides/operating/upgrades.md"


@dataclass(frozen=True)
class Difference:
    """A correction since `release`.

    Attributes:
        scenarios: Those that show it. A difference in a generated program needs a scenario, which defines the right outcome.
        line: Its text in that release's section of the upgrade guide.
    """

    name: str
    release: str
    scenarios: tuple[str, ...]
    line: str


def find(recording: Recording, case: Case, old: Outcome, new: Outcome) -> Difference | None:
    """The listed difference that leads from a wrong outcome to the right one."""
    if case.scenario is None or not old != new == scenarios.right_outcome(case.scenario):
        return None
    return next((it for it in DIFFERENCES if it.release == recording.release and case.scenario in it.scenarios), None)


DIFFERENCES = [
    Difference("a full wait", "0.7.0", ("fixed_backoff",), "Jitter no longer shortens a wait"),
    Difference("a real clock", "0.7.0", ("loop_time",), "A deadline from `time.monotonic()` no longer expires early"),
    Difference("a finished cleanup", "0.7.0", ("draining_task", "sleeping_cleanup"), "waits for a task that still works"),
    Difference("restored data", "0.7.0", ("locked_cart",), "A lock is not a connection"),
    Difference("a committed transaction", "0.7.0", ("frozen_transaction",), "may hold a frozen dict"),
    Difference("kept schedules", "0.7.0", ("edited_schedules", "busy_schedules"), "Edited unnamed schedules keep their order"),
]
