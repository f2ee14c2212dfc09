"""All that the judge sees: the ledger, and what the client was told.

| event | noted when | value |
|---|---|---|
| `effect`, `undo` | a step or its compensation acts. Only the events of a child have a session | the receipt |
| `trouble`, `undo error` | a call or a compensation is about to go wrong | |
| `return` | a call or a lookup returns in time | the receipt |
| `raised` | a call is about to raise its `error` | the receipt that it has or would have had |
| `sent`, `arrived` | a late call begins, and has had its effect | |
| `seen` | a role gets a step's result | the receipt |
| one of `FAILURES` | a role gets a step's exception | the receipt without a key |
| `repeat` | a role is about to repeat a step that has failed | |
| `noise`, `variant` | `main` chooses a variant for the round with this number, and begins it | of `variant`, its index |
| `raise`, `crash`, `detour` | a role fails as planned | |
| `wait`, `expiry` | a role is about to ask, or to wait in vain | |
| `try`, `finally` | a role enters that block | |
| `ending` | `main` is about to fail the session | what it would have returned |
| `halt`, `leave` | a run begins or ends its wait for a kill of the agent | |
| `lookup` | the lookup of a traced step begins | |
| `resume`, `answer`, and the name of an operation | the client is about to do that | |
| `deadline` | the client sees a question with a deadline | the subject, and the deadline |
| `delivered` | the cluster has acknowledged a post to a callback | the receipt of the URL's holder |
| `repair`, `tell` | the operator undoes an effect, and is about to pass that on to `resume` | the receipt |
| `supply`, `supplied` | the operator is about to give a step a result, and the cluster has accepted it | the result |
"""

from __future__ import annotations

import re
from dataclasses import dataclass, field
from typing import Any, NamedTuple

from ..history import Event


class Receipt(NamedTuple):
    """A request, and the idempotency key under which it took effect. As text, `|` separates the fields.

    `url` is that of a callback, or the `urn:uuid:` of a draw.
    """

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
    fate: str = ""
    steps: int = 1
    """The number of steps for which it stands."""

    @property
    def shown(self) -> tuple[str, ...]:
        """The first fields of the receipt, if the preview has them."""
        found = re.search(r"(\d+)\|(\d+)\|([^|]*)\|", self.arguments)
        return found.groups() if found else ()


@dataclass
class Evidence:
    """The evidence about one session.

    Attributes:
        events: Its part of the ledger, with that of its children.
        orphans: Its `orphaned_steps` in the end, without the `unclear` ones.
        rewound: The steps that rewinds have listed as not compensated, and the callbacks that it has withdrawn.
        to_undo: The other steps of their plans.
        has_warned_of_callback: Its log shows that the agent knew of a delivery when it withdrew the callback.
        of_children: Its children that have `orphaned_steps` of their own.
        rollbacks: The origin of each that its status shows.
        hints: The rewinds with which the operator has ended pauses: "retry", "lock" or "result".
        unsafe: The other effects past the line of a rewind that a hint has advised.
        supplied: How the step had ended before it got a result.
        operations: Those that the cluster has accepted.
        may_be_taken_over: An attached worker has failed while the session ran.
        has_lost_agent: The agent was killed while its program ran.
        original: The evidence about the session of which it is a fork, at the time of the fork.
        used_keys: The keys of a deleted session with the same id.
    """

    session: str
    events: list[Event] = field(default_factory=list)
    status: str = "completed"
    result: Any = None
    orphans: list[Report] = field(default_factory=list)
    unclear: list[Report] = field(default_factory=list)
    rewound: list[Report] = field(default_factory=list)
    to_undo: list[Report] = field(default_factory=list)
    has_warned_of_callback: bool = False
    of_children: list[Report] = field(default_factory=list)
    rollbacks: list[str] = field(default_factory=list)
    pauses: list[str] = field(default_factory=list)
    hints: list[str] = field(default_factory=list)
    unsafe: list[str] = field(default_factory=list)
    supplied: str = ""
    operations: list[str] = field(default_factory=list)
    published: str | None = None
    label: str | None = None
    outputs: list[str] = field(default_factory=list)
    may_be_taken_over: bool = False
    has_lost_agent: bool = False
    original: Evidence | None = None
    used_keys: list[str] = field(default_factory=list)

    def of(self, *kinds: str) -> list[Event]:
        """The events of these kinds."""
        return [event for event in self.events if event.event in kinds]

    def receipts(self, kind: str) -> dict[Receipt, list[Event]]:
        """The events of one kind, by receipt."""
        found: dict[Receipt, list[Event]] = {}
        for event in self.of(kind):
            found.setdefault(Receipt.parse(event.value), []).append(event)
        return found
