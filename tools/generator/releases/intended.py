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


DIFFERENCES: list[Difference] = []
