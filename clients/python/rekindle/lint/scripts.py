"""Models the messages of one asyncio task as a state machine, so that the lint can interleave them with those of other
tasks.
"""

from __future__ import annotations

from collections.abc import Hashable
from dataclasses import dataclass, field
from typing import NamedTuple

from .findings import Finding, Place
from .values import Value


class Event(NamedTuple):
    """A send, or the arrival of one particular message at a receive."""

    action: Finding
    """Its message is the first half of a warning."""
    peer: Value
    label: Value
    sender: str | None = None
    """None for a send."""


@dataclass(frozen=True)
class Script:
    """The states are numbered from 0, the start. Each other state follows one event."""

    place: Place
    edges: tuple[tuple[tuple[Event, int], ...], ...] = field(hash=False)
    """By state."""
    returns: frozenset[int]
    raises: frozenset[int]


class Task(NamedTuple):
    """A task that the role is not known to have waited for."""

    script: Script
    state: int = 0
    copies: frozenset[int] = frozenset()
    """If a loop has started further tasks with this script, the states in which any number of them may be."""

    def options(self) -> list[tuple[Event, Task]]:
        """The events that may come next, each with the task after it."""
        edges = self.script.edges
        options = [(event, self._replace(state=state)) for event, state in edges[self.state]]
        for event, state in (edge for copy in self.copies for edge in edges[copy]):
            options.append((event, self._replace(copies=self.copies | {state}) if edges[state] else self))
        return options


@dataclass
class Interleaving:
    """The state of a walk that tries all orders of the tasks."""

    possible: dict[Place, set[str]] = field(default_factory=dict)
    """The `received` of an earlier walk. Without it, a task's receive may return any label of its sender."""
    received: dict[Place, set[str]] = field(default_factory=dict)
    """The labels that the protocol has allowed at each receive of a task."""
    events: dict[int, Event] | None = None
    """By point, while the code of a task is being walked."""
    captured: set[tuple[Hashable, str]] = field(default_factory=set)
    """The variables on whose values the scripts depend."""
