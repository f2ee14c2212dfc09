"""Defines the description of a simulated session: its apps, the signals that the test sends, and the crashes to inject."""

from __future__ import annotations

from asyncio import AbstractEventLoop
from contextvars import ContextVar
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any, NamedTuple

from ..app import App
from ..durations import Duration
from .mocks import Mocks
from .playing import Cast

if TYPE_CHECKING:
    from .outcomes import Check

Payload = tuple[str, bytes]

step_loop: ContextVar[AbstractEventLoop | None] = ContextVar("rekindle_step_loop", default=None)
"""The loop of an async test."""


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


class Crash(NamedTuple):
    """Crashes a role after its n-th event or, if `step` is a key, while that attempt runs."""

    role: str
    event: int = 0
    step: str | None = None
    others: tuple[str, ...] = ()
    """Roles that crash at the same moment."""
    is_failure: bool = False
    """The cluster sees a worker die, and the protocol may react to that."""
    spares_steps: bool = False
    """The running steps end first."""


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
    labels: dict[str, str] = field(default_factory=dict)
    scheduled_at_ms: int | None = None
    cancels: bool = False
    """Each further run is cancelled at another point."""
    check: Check | None = None
    replay: bool | None = None
    patches_off: tuple[str, ...] | None = None
    cast: Cast = field(default_factory=Cast)
    services: tuple[App, ...] = ()
    """Further apps of the same name, which have the code of other roles."""

    @property
    def deployed(self) -> list[App]:
        """The apps to which `app`, `services` and `children` belong."""
        return list(dict.fromkeys(app.parent or app for app in (self.app, *self.services, *self.children)))

    def result_type(self, role: str | None) -> Any:
        """The return annotation of the role that returns the session's result."""
        protocols = (it for app in self.services for it in (app, *app.workflows.values()) if it.name == self.app.name)
        owner = next((app for app in (self.app, *protocols) if role in app.roles), None)
        return (owner.roles[role] if owner and role else self.app.first_role).result_type
