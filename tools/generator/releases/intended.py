"""The intended differences between the previous release and this build."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, replace

from ..programs import Booking, walk
from .cases import Case
from .outcomes import Outcome
from .recordings import Recording

GUIDE = "docs/guides/operating/upgrades.md"


@dataclass(frozen=True)
class Difference:
    """A change of behaviour since `release`.

    Attributes:
        line: Its text in that release's section of the upgrade guide.
        explains: Whether it accounts for everything that differs between the old outcome and the new one.
    """

    name: str
    release: str
    language: str
    line: str
    explains: Callable[[Case, Outcome, Outcome], bool]


def find(recording: Recording, case: Case, old: Outcome, new: Outcome) -> Difference | None:
    """The listed difference that leads from the old outcome to the new one."""
    listed = (it for it in DIFFERENCES if (it.release, it.language) == (recording.release, recording.language))
    return next((it for it in listed if it.explains(case, old, new)), None)


def _books_to_the_right_tenant(case: Case, old: Outcome, new: Outcome) -> bool:
    """A booking that the old release has left on the default tenant is now on that of its first step."""
    private = {op.id for op in walk(case.program.ops) if isinstance(op, Booking) and op.memory in ("number", "list")}
    ledger = old.ledgers.get("main", [])
    first = {id: value for event, id, value in reversed(ledger) if event == "book" and id in private}
    corrected = [[event, id, first[id] if event == "book" and id in first else value] for event, id, value in ledger]
    return case.edition != 3 and replace(old, ledgers=old.ledgers | {"main": corrected}) == new


DIFFERENCES = [
    Difference(
        "a private attribute left alone",
        release="0.6.0",
        language="python",
        line="In editions 1 and 2, a Python replay no longer restores the private attributes of an object that holds a connection.",
        explains=_books_to_the_right_tenant,
    ),
]
