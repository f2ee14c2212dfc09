"""All that the judge sees: the ledger, and what the client was told.

| event | noted when | value |
|---|---|---|
| `effect`, `undo` | a step or its compensation acts. Only the events of a child have a session | the receipt |
| `unknown` | a role gets `OutcomeUnknown` | the receipt without a key |
| `noise`, `raise`, `crash`, `wait` | a role chooses a variant, fails as planned, or is about to ask | |
| `halt`, `leave` | a run begins or ends its wait for a kill of the agent | |
| `seen`, `lookup` | a role gets the receipt of a traced step, or its lookup begins | |
| `resume`, and the name of an operation | the client is about to do that | |
"""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Any, NamedTuple

from ..history import Event


class Receipt(NamedTuple):
    """A request, and the idempotency key under which it took effect. As text, `|` separates the fields."""

    id: str
    argument: str
    basis: str
    url: str
    function: str
    key: str

    @classmethod
    def parse(cls, text: str) -> Receipt:
        """Reads the value of a step or an event."""
        return cls(*text.split("|"))

    @property
    def request(self) -> Receipt:
        """The receipt without its key."""
        return self._replace(key="")

    def __str__(self) -> str:
        return f"{self.function} {self.id}|{self.argument} ({self.key[:8]})"


class Report(NamedTuple):
    """A step or child that the cluster has named, with the preview of its arguments if there is one."""

    role: str
    name: str
    arguments: str = ""


@dataclass
class Evidence:
    """The evidence about one session.

    Attributes:
        events: Its part of the ledger, with that of its children.
        orphans: Its `orphaned_steps` in the end.
        rewound: The steps that a rewind has listed as not compensated.
        operations: Those that the cluster has accepted.
        original: The evidence about the session of which it is a fork, at the time of the fork.
        used_keys: The keys of a deleted session with the same id.
    """

    session: str
    events: list[Event] = field(default_factory=list)
    status: str = "completed"
    result: Any = None
    orphans: list[Report] = field(default_factory=list)
    rewound: list[Report] = field(default_factory=list)
    pauses: list[str] = field(default_factory=list)
    operations: list[str] = field(default_factory=list)
    published: str | None = None
    label: str | None = None
    outputs: list[str] = field(default_factory=list)
    original: Evidence | None = None
    used_keys: list[str] = field(default_factory=list)

    def receipts(self, kind: str) -> dict[Receipt, list[Event]]:
        """The events of one kind, by receipt."""
        found: dict[Receipt, list[Event]] = {}
        for event in self.events:
            if event.event == kind:
                found.setdefault(Receipt.parse(event.value), []).append(event)
        return found
