"""Runs many programs with one app, one cluster, one kill and one trial."""

from __future__ import annotations

import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path
from typing import Final, TypeVar

import rekindle

from .cases import Case
from .hosts import HOSTS
from .judge import Verdict
from .layout import APP, Settings
from .projects import PROJECTS
from .sessions import Session

MAX_PROGRAMS = 250
"""An app has at most 256 workflows."""

_CLIENT_THREADS = 32
_POLL_INTERVAL = 0.5
_UNFINISHED: Final = ("queued", "running", "waiting", "paused")

T = TypeVar("T")


@dataclass(frozen=True)
class Setup:
    """How a batch runs. Its sessions hang if none of them ends a phase within `timeout`."""

    binary: Path
    python_sdk: Path
    timeout: float
    language: str
    hosting: str
    settings: Settings
    build: str


def run(cases: list[Case], setup: Setup, directory: Path) -> list[Session]:
    """Returns the sessions with their outcomes. The directory gets the project, the ledgers and the cluster's files."""
    with ExitStack() as stack:
        return _Batch(stack, cases, setup, directory).run()


class _Batch:
    def __init__(self, stack: ExitStack, cases: list[Case], setup: Setup, directory: Path) -> None:
        ledgers, project = directory / "ledgers", directory / ("site-packages" if setup.build == "installed" else "project")
        ledgers.mkdir(parents=True)
        project.mkdir()
        variables = {"LEDGERS": str(ledgers), "PYTHONPATH": str(setup.python_sdk), "PYTHONDONTWRITEBYTECODE": "1"}
        self._setup = setup
        self._sessions = [Session(case, ledgers / f"seed-{case.seed}") for case in cases]
        self._project = PROJECTS[setup.language](project, setup.python_sdk)
        self._host = HOSTS[setup.hosting](stack, setup.binary, self._project, variables)
        self._pool = stack.enter_context(ThreadPoolExecutor(_CLIENT_THREADS))

    def run(self) -> list[Session]:
        self._record()
        self._host.kill()
        self._edit()
        self._host.start(2)
        if self._setup.hosting == "hosted":
            self._upgrade()
        elif self._setup.hosting == "attached":
            self._roll_out()
        self._attend()
        return self._sessions

    @property
    def _client(self) -> rekindle.Client:
        return self._host.client

    @property
    def _open(self) -> list[Session]:
        return [session for session in self._sessions if not session.is_over]

    def _record(self) -> None:
        self._project.write([it.case.old for it in self._sessions], self._setup.settings, is_minified=False)
        self._host.start(1)
        self._each(self._open, lambda session: session.start(self._client))
        self._attend()
        # A step may run before its request is stored. This session passes the same worker and agent afterwards.
        self._client.start(f"{APP}.barrier").result(self._setup.timeout)

    def _edit(self) -> None:
        setup = self._setup
        self._project.write([it.case.new for it in self._sessions], setup.settings, setup.build == "minified")
        for session in self._sessions:
            session.note_edit()
        verdicts = self._host.try_release(2)
        for session in self._open:
            session.outcome.verdict = verdicts.get(session.id, Verdict("nothing"))

    def _upgrade(self) -> None:
        """Moves all sessions whatever their verdict, because only the real replay can confirm it."""

        def move(info: rekindle.SessionInfo) -> None:
            self._client.session(info.id).upgrade(force=True)

        listed = list(self._list().values())
        self._each(listed, move)
        self._each([info for info in listed if info == "paused"], lambda info: self._client.session(info.id).resume())

    def _roll_out(self) -> None:
        """Waits until each session has moved or its move has failed, and then forces the stranded ones."""

        def has_settled(session: Session, info: rekindle.SessionInfo | None) -> bool:
            session.outcome.has_moved = info is None or info.revision == 2
            return info is None or session.outcome.has_moved or "cannot move" in info.reason

        self._poll(has_settled)
        stranded = [session for session in self._open if not session.outcome.has_moved]
        self._each(stranded, lambda session: self._client.session(session.id).upgrade(force=True))

    def _attend(self) -> None:
        self._poll(lambda session, info: session.attend(self._client, str(info.status) if info else None))

    def _poll(self, is_done: Callable[[Session, rekindle.SessionInfo | None], bool]) -> None:
        """Passes each open session its entry in the list until it is done. One that never is ends as it stands."""
        pending, deadline = self._open, time.monotonic() + self._setup.timeout
        while pending and time.monotonic() < deadline:
            listed = self._list()
            results = list(self._pool.map(is_done, pending, [listed.get(session.id) for session in pending]))
            if any(results):
                deadline = time.monotonic() + self._setup.timeout
            pending = [session for session, result in zip(pending, results) if not result]
            time.sleep(_POLL_INTERVAL if pending else 0)
        self._each(pending, lambda session: session.collect(self._client))

    def _list(self) -> dict[str, rekindle.SessionInfo]:
        return {info.id: info for info in self._client.list(status=_UNFINISHED)}

    def _each(self, items: list[T], action: Callable[[T], object]) -> None:
        list(self._pool.map(action, items))
