"""Defines the classes in which a client returns what the cluster reports about sessions: status, steps, recoveries and log lines."""

from __future__ import annotations

from dataclasses import dataclass, field
from datetime import datetime
from enum import Enum
from typing import TYPE_CHECKING, Any, Literal

if TYPE_CHECKING:
    from .rollbacks import AffectedStep, Rollback


class Status(str, Enum):
    """The state of a session. Members equal their lower-case names."""

    DELAYED = "delayed"
    QUEUED = "queued"
    RUNNING = "running"
    WAITING = "waiting"
    """It waits for a timer or signal, and occupies no worker."""
    PAUSED = "paused"
    COMPLETED = "completed"
    FAILED = "failed"
    CANCELLED = "cancelled"
    TIMED_OUT = "timed_out"
    TERMINATED = "terminated"

    def __str__(self) -> str:
        return self.value


StatusName = Literal[
    "delayed", "queued", "running", "waiting", "paused", "completed", "failed", "cancelled", "timed_out", "timed-out", "terminated"
]


@dataclass(frozen=True)
class Question:
    """The last message that an external role received, or a role's wait for a signal, until it is answered."""

    role: str
    number: int
    sender: str
    label: str
    payload: Any
    answers: list[str]
    """The labels that may answer it."""
    exclusive: bool = False
    """Whether the role passed `about`, which is then the payload, so that only a signal with this question counts."""


@dataclass(frozen=True)
class StepInfo:
    """The attempts of a step."""

    role: str
    name: str
    attempts: int
    succeeded: bool
    running: bool
    errors: list[str]
    time: datetime


@dataclass(frozen=True)
class Recovery:
    """A failure, and the roles that were restarted because of it."""

    time: datetime
    cause: str
    restarted: list[str]
    unaffected: list[str]


@dataclass(frozen=True)
class SessionInfo:
    """A session at one moment. It equals the name of its status. `list` leaves out the fields from `input` on."""

    id: str
    app: str
    revision: int
    status: Status
    reason: str
    """Why it is queued, paused or stopping, or did not complete."""
    started: datetime
    finished: datetime | None
    labels: dict[str, str]
    agent: str | None
    input: Any = field(repr=False)
    result: Any = field(repr=False)
    steps: list[StepInfo]
    recoveries: list[Recovery]
    questions: list[Question]
    agents: dict[str, list[str]] = field(default_factory=dict)
    """Where each role of a spread session runs: one agent, or one for each voting copy."""
    rollbacks: list[Rollback] = field(default_factory=list)
    orphaned_steps: list[AffectedStep] = field(default_factory=list)
    """Effects that a rollback has neither undone nor repeated, or whose outcome was unknown when the session ended."""
    workflow: str | None = None
    """None for a session of the app's own protocol."""
    key: str | None = None
    priority: int = 0
    orphaned_step_count: int = 0
    """The length of `orphaned_steps`, which `list` reports too."""
    stranded: bool = False
    """Its version has no workers, and it cannot move to the current version. `reason` has the cause."""
    parent: str | None = None
    """The session that has started it as a child. `list` reports this and the next field too."""
    paused_descendant: str | None = None
    """The oldest of its descendants that has a pause of its own."""

    def __eq__(self, other: object) -> bool:
        if isinstance(other, str):
            return self.status == other
        return isinstance(other, SessionInfo) and vars(self) == vars(other)


@dataclass(frozen=True)
class StreamEvent:
    """A streamed value or, if `retracted`, the notice that the values of this role and scope from `index` on are void."""

    value: Any
    retracted: bool
    role: str
    scope: str
    """The step attempt that emitted the value; empty outside steps."""
    index: int
    session: str | None = None
    """With `children=True`: the session to which the role belongs."""


@dataclass(frozen=True)
class LogLine:
    """A record that a role or step wrote with `logging`."""

    time: datetime
    role: str
    level: str
    text: str

    def __str__(self) -> str:
        return f"{self.time:%Y-%m-%d %H:%M:%S} {self.level} {self.role}: {self.text}"
