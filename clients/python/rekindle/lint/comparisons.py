"""Finds the tests of a message's label or sender that can never be true."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field

from .findings import Finding, Place, suggestion
from .machine import listed
from .values import NONE, Known, Value, text_of


@dataclass
class _Test:
    kind: str
    is_shared: bool
    """The names come from a collection, which may serve other receives too."""
    role: str
    wanted: set[str] = field(default_factory=set)
    possible: set[str] = field(default_factory=set)


class Comparisons:
    """The tests in the code of all roles of an app, because roles may share a helper."""

    def __init__(self) -> None:
        self._tests: dict[Place, _Test] = {}
        self._general: set[Place] = set()

    def note(self, place: Place, role: str, subject: Value, names: Sequence[Value], is_shared: bool = False) -> None:
        """Records that a path compares `subject` with some names."""
        if not (isinstance(subject, Known) and subject.choices):
            if subject != NONE:
                self._general.add(place)
            return
        test = self._tests.setdefault(place, _Test(subject.choices.kind, is_shared, role))
        test.possible |= subject.choices.names
        constants = (name for name in names if isinstance(name, Known) and not name.choices and not name.is_computed)
        test.wanted.update(filter(None, map(text_of, constants)))

    def widen(self, other: Comparisons) -> None:
        """Adds the tests of a walk that ignored the order of messages."""
        self._general |= other._general
        for place, test in other._tests.items():
            own = self._tests.setdefault(place, test)
            # The exact choices make the better message, so only those that excuse a test are added.
            own.wanted |= test.wanted
            own.possible |= test.possible & own.wanted

    def mistakes(self, vocabulary: set[str]) -> Iterator[tuple[str, Finding]]:
        """Yields each with its role. `vocabulary` has all labels and roles of the app."""
        for place, test in self._tests.items():
            if place in self._general:
                continue
            untested = test.possible - test.wanted
            is_partly_true = not test.wanted.isdisjoint(test.possible)
            for name in sorted(test.wanted - test.possible):
                if name in vocabulary and (test.is_shared or is_partly_true or test.kind == "sender"):
                    continue
                if untested or not test.is_shared:
                    message = f"the {test.kind} is never `{name}` here: it can only be {listed(test.possible)}"
                    yield test.role, Finding(place, message, suggestion(name, untested))
