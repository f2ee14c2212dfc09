"""The description of one simulated session, and its outcome."""

from __future__ import annotations

from collections.abc import Hashable
from dataclasses import dataclass, field
from typing import Any, NamedTuple

from ..app import App
from ..durations import Duration
from ..errors import SessionError
from ..machines import Machine

Payload = tuple[str, bytes]


class Signal(NamedTuple):
    """A message of an external role.

    It is sent as soon as the protocol allows it, but not before `after` of simulated time.
    """

    role: str
    label: str
    payload: Any = None
    after: Duration = 0


class Crash(NamedTuple):
    """Crashes a role after its n-th event or, if `step` is a key, while that attempt runs."""

    role: str
    event: int = 0
    step: str | None = None


@dataclass(frozen=True)
class Plan:
    """What all runs of a test share."""

    app: App
    machines: dict[str, Machine]
    input: Payload
    signals: list[Signal]
    cancel_after_ms: int | None
    strict: bool
    session: str
    seed: str
    start_ms: int
    command_line: bool
    """Hints name flags instead of keyword arguments."""


@dataclass
class Outcome:
    """What happened in one run."""

    result: Payload = ("", b"")
    error: SessionError | None = None
    outputs: dict[str, list[Payload]] = field(default_factory=dict)
    streams: dict[str, list[Payload]] = field(default_factory=dict)
    messages: list[tuple[str, str, str]] = field(default_factory=list)
    events: dict[str, list[str]] = field(default_factory=dict)
    """A description of each event, by role."""
    steps: dict[tuple[str, str], tuple[dict[str, Any], bytes]] = field(default_factory=dict)
    """The `complete` frame of each attempt, by role and key."""
    schedule: dict[Hashable, int] = field(default_factory=dict)
    """The position of each answer. A run with a crash follows it, so that races resolve the same way."""
    elapsed_ms: int = 0
    inconclusive: bool = False
    """The crash interrupted a step that declares no way to recover."""
