"""Defines `Resources`, which the role instances of one process share: the app's settings, hooks, threads and lease."""

from __future__ import annotations

import os
from collections.abc import Callable, Mapping, Sequence
from functools import cached_property
from typing import TYPE_CHECKING, Any, Protocol

from ...hooks import Around
from ..transport import Header
from ..transport.grant import Grant
from ..transport.lease import Lease
from ..transport.link import Write
from ..transport.places import Loan

if TYPE_CHECKING:
    from ..transport.threads import DaemonThreads

MAX_THREADS = 1024


class Mocks(Protocol):
    """What steps ask of `rekindle.testing`."""

    def replace(self, call: Any, function: Callable[..., Any]) -> Callable[..., Any]: ...
    def check_nested(self, call: Any, function: Callable[..., Any], name: str) -> None: ...
    def has(self, name: str) -> bool: ...


class Grants(Protocol):
    """What steps ask of an attached worker."""

    @property
    def is_draining(self) -> bool: ...
    def begin(self, id: int, run: Header) -> Grant | None: ...


class Resources:
    """The deployed app's settings and source file, and the threads."""

    def __init__(self, app: str, settings: Mapping[str, Any], source: str | None, step_hooks: Sequence[Around]) -> None:
        self.app = app
        self.step_hooks = step_hooks
        self.process = os.getpid()
        self.settings = settings
        self.source = source
        self.lease: Lease | None = None
        """Only an attached worker has one."""
        self.connections: Mapping[Lease, Write] = {}
        """All that an attached worker has open."""
        self.grants: Grants | None = None
        self.loan: Loan | None = None
        """Only an attached worker with `max_steps` has one."""
        self.code = ""
        """A digest of the app's source, which only an attached worker has to tell the agent."""
        self.mocks: Mocks | None = None
        """Is set in a test."""
        self.on_timer: Callable[[Any, Any, bool], None] | None = None
        """In a test, gets the run and the handle of each timer that a role sets, and whether it is a sleep."""
        self.has_injected_crash = False
        """A test has crashed an instance, which the agent does not announce as a recovery."""

    @cached_property
    def threads(self) -> DaemonThreads:
        """Runs synchronous steps. They mostly wait for I/O, so the pool is large; threads start on demand."""
        from ..transport.threads import DaemonThreads

        return DaemonThreads(MAX_THREADS)

    def close(self) -> None:
        """Releases the threads once they are idle."""
        if "threads" in vars(self):
            self.threads.shutdown(wait=False)
