"""The description of one simulated session, and its outcome."""

from __future__ import annotations

from asyncio import AbstractEventLoop
from contextvars import ContextVar
from dataclasses import dataclass, field
from typing import Any, NamedTuple

from ..app import App
from ..durations import Duration
from ..errors import SessionError
from ..worker.transport import Header
from .cluster import Cluster
from .mocks import Mocks

Payload = tuple[str, bytes]
Steps = dict[tuple[str, str], tuple[Header, bytes]]
"""The `complete` frame of each attempt by role and key, in the order in which the attempts ended."""

step_loop: ContextVar[AbstractEventLoop | None] = ContextVar("rekindle_step_loop", default=None)
"""The loop of an async test."""


def family_of(role: str) -> str:
    """The family of a member such as `trainer[3]`, or the role itself."""
    return role.partition("[")[0]


class Signal(NamedTuple):
    """A message of an external role.

    It is sent as soon as the protocol allows it, but not before `after` of simulated time.
    """

    role: str
    label: str
    payload: Any = None
    after: Duration = 0


class Send(NamedTuple):
    """A signal, request or callback for a role with code, in the session or one of its children.

    It answers the first wait for its name, but not before `after` of simulated time. A callback's name is "callback".
    """

    name: str
    payload: Any = None
    after: Duration = 0


class ScriptedSignal(NamedTuple):
    """An encoded `Signal`."""

    role: str
    label: str
    payload: Payload
    after_ms: int

    def send(self, cluster: Cluster) -> None:
        """Hands the signal to the cluster. One without a role is for `ctx.signal`."""
        if not self.role:
            return cluster.request("send", self.payload[1], name=self.label, content_type=self.payload[0])
        cluster.request("signal", self.payload[1], role=self.role, label=self.label, content_type=self.payload[0])


class Crash(NamedTuple):
    """Crashes a role after its n-th event or, if `step` is a key, while that attempt runs."""

    role: str
    event: int = 0
    step: str | None = None
    others: tuple[str, ...] = ()
    """Roles that crash at the same moment."""
    is_failure: bool = False
    """The cluster sees a worker die, and the protocol may react to that."""


@dataclass(frozen=True)
class Plan:
    """What all runs of a test share."""

    app: App
    children: tuple[App, ...]
    sizes: dict[str, int]
    input: Payload
    signals: list[ScriptedSignal]
    cancel_after_ms: int | None
    strict: bool
    session: str
    seed: str
    start_ms: int
    command_line: bool
    """Hints name flags instead of keyword arguments."""
    mocks: Mocks
    state: Any

    @property
    def may_roll_back(self) -> bool:
        """Whether runs may differ. They then share no outcomes, and only the way in which they end is compared."""
        return any(app.may_roll_back for app in (self.app, *self.children))

    @property
    def deployed(self) -> list[App]:
        """The apps to which `app` and `children` belong."""
        return list(dict.fromkeys(app.parent or app for app in (self.app, *self.children)))

    def start(self, cluster: Cluster) -> None:
        """Starts the session on a cluster that has forgotten all earlier runs."""
        content_type, body = self.input
        cluster.request(
            "start", body, app=self.app.name, session=self.session, now=self.start_ms, content_type=content_type
        )


@dataclass
class Outcome:
    """What happened in one run."""

    result: Payload = ("", b"")
    error: SessionError | None = None
    outputs: dict[str, list[Payload]] = field(default_factory=dict)
    streams: dict[str, list[Payload]] = field(default_factory=dict)
    messages: list[tuple[str, str, str]] = field(default_factory=list)
    published: list[Payload] = field(default_factory=list)
    replies: list[Payload] = field(default_factory=list)
    labels: dict[str, str] = field(default_factory=dict)
    events: dict[str, list[str]] = field(default_factory=dict)
    """A description of each event, by role."""
    families: dict[str, str] = field(default_factory=dict)
    """The family of each role that has started."""
    steps: Steps = field(default_factory=dict)
    restless: set[str] = field(default_factory=set)
    """Families that may never be seen to block, such as one with a heartbeat task. Their turns end without a wait."""
    orphaned_steps: list[str] = field(default_factory=list)
    has_crashed: bool = False
    elapsed_ms: int = 0
    inconclusive: bool = False
    """The crash interrupted a step that declares no way to recover."""
