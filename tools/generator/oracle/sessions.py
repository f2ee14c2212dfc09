"""Collects the evidence about a session from the cluster and the ledger."""

from __future__ import annotations

import asyncio
from collections import Counter
from pathlib import Path
from typing import Any

import rekindle
from rekindle.client import aio, apps_pb2, messages
from rekindle.client.rollbacks import AffectedStep, Rollback
from rekindle.client.routing import Attempts

from ..history import note, read_events
from ..kills import Killer
from .evidence import Evidence, Report

_POLL_INTERVAL = 0.2
_LASTING = ("uncompensated", "retried", "kept", "emitted")
_STORED_ROLLBACKS = 16


def _report(step: AffectedStep) -> Report:
    return Report(step.role, step.name, step.arguments, step.fate, step.count or 1)


class Ledger:
    """The file of a session and its fork. The original does not run while its fork does, so an event's position tells whose it is."""

    def __init__(self, path: Path) -> None:
        path.touch()
        self.path = path
        self.owners: list[Evidence] = []
        self._size = self._count = 0

    def read(self, running: Evidence) -> None:
        """Adds the new events to the evidence."""
        if (size := self.path.stat().st_size) == self._size:
            return
        news, self._size = read_events(self.path)[self._count :], size
        self._count += len(news)
        for event in news:
            parents = (it for it in self.owners if event.session.startswith(it.session))
            next(parents, running).events.append(event)


class Session:
    """A handle whose calls add to the evidence.

    Attributes:
        deadlines: Of the questions in the last status, by number.
    """

    def __init__(self, client: rekindle.AsyncClient, ledger: Ledger, evidence: Evidence) -> None:
        self.client, self.ledger, self.evidence = client, ledger, evidence
        self.handle = client.session(evidence.session)
        self.deadlines: dict[int, int] = {}
        self.refusals: list[str] = []
        ledger.owners.append(evidence)

    def read(self) -> None:
        """Reads the new events."""
        self.ledger.read(self.evidence)

    def note(self, event: str, value: Any = None, id: int = 0) -> None:
        """Appends an event."""
        note(self.ledger.path, event, value, id)

    async def call(self, method: str, request: Any) -> Any:
        """The SDK has no method that posts to a callback, shows a deadline, or waits and returns the whole status."""
        return await aio._call(Attempts(self.client._router, waits=method == "Wait"), method, request)

    async def wait(self, child: str = "") -> rekindle.SessionInfo:
        """Waits until the session, or one of its children, has paused or finished."""
        request = apps_pb2.AppWaitRequest(id=child or self.handle.id, or_paused=True, details=True)
        return messages.session_info(await self.call("Wait", request))

    async def status(self) -> rekindle.SessionInfo:
        """Fetches and records the status."""
        message = await self.call("Get", apps_pb2.AppGetRequest(id=self.handle.id))
        self.deadlines = {wait.number: wait.expires_ms for role in message.roles for wait in role.waits}
        info = messages.session_info(message)
        self.record(info)
        return info

    def record(self, info: rekindle.SessionInfo) -> None:
        """Records a status."""
        evidence = self.evidence
        evidence.status, evidence.result = str(info.status), info.result
        evidence.orphans = [_report(step) for step in info.orphaned_steps if step.fate != "unclear"]
        evidence.unclear = [_report(step) for step in info.orphaned_steps if step.fate == "unclear"]
        evidence.label = info.labels.get("subject")
        evidence.rollbacks = [rollback.origin for rollback in info.rollbacks]
        rewinds = [rollback for rollback in info.rollbacks if rollback.origin == "rewind"]
        # The agent drops a rewind if the session has passed an unconfirmed effect since its plan.
        if rewinds or (info.finished and len(info.rollbacks) < _STORED_ROLLBACKS):
            evidence.rewound, evidence.to_undo = [], []
            for rollback in rewinds:
                self._record_rewind(rollback)

    async def rewind(self, **options: Any) -> Rollback:
        """Rewinds the session, and records the plan. It accepts every repeat, and keeps every answer that still applies."""
        steps = (await self.handle.rewind(**options, dry_run=True, force=True)).steps
        confirm = [f"{step.role}:{step.key or step.name}" for step in steps if step.fate in _LASTING]
        answers = {step.name for step in steps if step.fate == "undecided"}
        lost = {step.name for step in steps if step.fate == "withdrawn"}
        # An answer from before a rollback may be about the subject of another variant.
        self.read()
        if [it.event for it in self.evidence.of("answer", "raise", "variant")][-1:] != ["answer"]:
            lost |= answers & {"answer"}
        plan = await self.handle.rewind(**options, confirm=confirm, keep=sorted(answers - lost), ask_again=sorted(lost))
        self._record_rewind(plan)
        return plan

    def _record_rewind(self, rollback: Rollback) -> None:
        self.evidence.rewound += [_report(step) for step in rollback.steps if step.fate not in ("compensated", "supplied", "answered")]
        self.evidence.to_undo += [_report(step) for step in rollback.steps if step.fate == "compensated"]

    async def wait_for_late_steps(self, killer: Killer) -> None:
        """Reads the ledger until no effect is on its way. Such a step can outlive its session."""
        while True:
            self.read()
            sent, arrived = (Counter(event.process for event in self.evidence.of(kind)) for kind in ("sent", "arrived"))
            if all(map(killer.is_gone, sent - arrived)):
                return
            await asyncio.sleep(_POLL_INTERVAL)

    async def record_log(self) -> None:
        """Records the lost callbacks that the session's log names."""
        log = await self.handle.logs()
        self.evidence.has_warned_of_callback = any("callback that had been delivered" in line.text for line in log)

    async def record_children(self) -> None:
        """A child that was stopped with its parent lists its own steps."""
        done: set[str] = {""}
        while children := {event.session for event in self.evidence.events} - done:
            for child in children:
                self.evidence.of_children += [Report("", child) for step in (await self.wait(child)).orphaned_steps for _ in range(step.count or 1)]
            done |= children
            self.read()
