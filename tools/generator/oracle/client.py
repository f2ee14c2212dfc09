"""Plays the client and the webhooks of one plan."""

from __future__ import annotations

import asyncio
import contextlib
import json
import math
import os
import time
from collections import Counter
from dataclasses import asdict, replace
from pathlib import Path
from random import Random
from typing import Any
from urllib.parse import unquote

import rekindle
from rekindle.client import apps_pb2

from ..history import Event, Violation
from . import judge
from .blackouts import marker
from .coverage import Coverage
from .evidence import Evidence, Receipt
from .judge.waits import is_callback
from .operators import Operator
from .outages import Outages
from .plans import Plan
from .sessions import Ledger, Session

_LEDGER_INTERVAL = 0.2
_IDLE_LEDGER_INTERVAL = 2
_MAX_STATUS_INTERVAL = 10
_MAX_PAUSES = 50
_AWAITED = {"callback", "question", "approval"}


class Trial:
    """A plan's sessions. The name of the ledger's file is the id of the first."""

    def __init__(self, client: rekindle.AsyncClient, outages: Outages, coverage: Coverage, plan: Plan, path: Path) -> None:
        self._client, self._outages, self._coverage, self._plan, self._path = client, outages, coverage, plan, path
        self._random = Random(plan.seed)
        self._kinds = {action.kind for action in plan.actions()}
        self._sessions: list[Session] = []
        self._posted: set[str] = set()
        self._earlier_lost_agents = outages.lost_agents

    async def play(self, app: str, timeout: float) -> list[Violation]:
        """Runs the plan until its sessions have finished, or for `timeout` seconds. Returns the broken rules."""
        try:
            await asyncio.wait_for(self._play(f"{app}.{self._plan.workflow}"), timeout)
        except rekindle.ClientError as error:
            return [Violation("client", repr(error))]
        except asyncio.TimeoutError:
            return [Violation("hang", ", ".join(f"{it.session} is {it.status}" for it in self._evidence))]
        self._coverage.add(self._plan, self._evidence, self._kills())
        return [violation for evidence in self._evidence for violation in judge.check(self._plan, evidence)]

    def counts(self) -> Counter[str]:
        """What has happened, for the summary."""
        counts = Counter(refusals=sum(len(it.refusals) for it in self._sessions))
        for it in self._evidence:
            counts.update(f"{event.event}s" for event in it.of("effect", "undo", "raise", "late step"))
            counts.update(f"`{operation}`" for operation in it.operations)
            counts.update(f"pauses ended by a rewind ({hint})" for hint in it.hints)
            counts.update([f"results ({it.supplied})"] if it.supplied else [])
            counts.update(pauses=len(it.pauses), reports=len(it.orphans))
        return counts

    async def report(self) -> dict[str, Any]:
        """The plan, the evidence and the sessions' logs."""
        reports = []
        for session in self._sessions:
            report = asdict(replace(session.evidence, events=[], original=None)) | {"refusals": session.refusals}
            with contextlib.suppress(rekindle.ClientError):
                info = await session.handle.status()
                report["now"], report["rollbacks"] = [info.status, info.reason], list(map(asdict, info.rollbacks))
                report["log"] = [f"{line.role}: {line.text}" for line in await session.handle.logs()]
            reports.append(report)
        return {"plan": self._plan.to_json(), "sessions": reports, "kills": self._kills()}

    @property
    def _evidence(self) -> list[Evidence]:
        return [session.evidence for session in self._sessions]

    def _kills(self) -> set[str]:
        kills = {kind for kind, ids in self._outages.struck.items() if any(it.session in ids for it in self._evidence)}
        crashes = (event for it in self._evidence for event in it.of("crash"))
        return kills | {"worker" for event in crashes if event.process in self._outages.killer.killed}

    async def _play(self, workflow: str) -> None:
        plan, id = self._plan, self._path.stem
        first = await self._start(workflow, self._path, Evidence(id))
        await self._attend(first, plan.operation, plan.trigger)
        if plan.operation == "fork" and "fork" not in first.evidence.operations:
            await self._operate(first, "fork")
        elif plan.operation == "delete":
            await first.handle.delete()
            second = Evidence(id, operations=["delete"], used_keys=[it.key for it in first.evidence.receipts("effect")])
            await self._attend(await self._start(workflow, self._path.with_suffix(".again"), second), "", "")

    async def _start(self, workflow: str, path: Path, evidence: Evidence) -> Session:
        session = Session(self._client, Ledger(path), evidence)
        await self._client.start(workflow, {"plan": self._plan.to_json(), "path": str(path)}, id=evidence.session)
        return session

    async def _attend(self, session: Session, operation: str, trigger: str) -> None:
        """Serves a session until it has finished. Its status is polled only after a role has announced a question."""
        self._sessions.append(session)
        evidence = session.evidence
        evidence.status = "running"
        ending = asyncio.create_task(session.wait())
        interval, due, known = _LEDGER_INTERVAL, math.inf, 0
        try:
            while len(evidence.pauses) < _MAX_PAUSES:
                await asyncio.wait([ending], timeout=self._ledger_interval(evidence, trigger))
                if ending.done() and ending.result().finished:
                    await self._collect(session, ending.result())
                    return
                session.read()
                news, known = evidence.events[known:], len(evidence.events)
                kinds = {event.event for event in news}
                if trigger in kinds - {"wait"} and self._may_operate(evidence):
                    trigger = ""
                    await self._operate(session, operation)
                await self._post_callbacks(session, news)
                if "wait" in kinds:
                    interval, due = _LEDGER_INTERVAL, 0
                if not ending.done() and time.monotonic() < due:
                    continue
                info = await session.status()
                if info.status == "paused":
                    await self._operator(session).respond(info.reason)
                elif questions := [it for it in info.questions if "answer" in it.answers]:
                    is_due = trigger == "wait" and self._may_operate(evidence)
                    await self._answer(session, questions[0], operation if is_due else "")
                    trigger, interval = "" if is_due else trigger, _MAX_STATUS_INTERVAL / 2
                due, interval = time.monotonic() + interval, min(2 * interval, _MAX_STATUS_INTERVAL)
                if ending.done():
                    ending = asyncio.create_task(session.wait())
        finally:
            ending.cancel()

    def _may_operate(self, evidence: Evidence) -> bool:
        """A repair waits until its step has begun."""
        return not self._plan.repaired or any(it.id == self._plan.repaired for it in evidence.of("trouble", "effect"))

    def _ledger_interval(self, evidence: Evidence, trigger: str) -> float | None:
        """Most sessions wait for a kill most of the time, and polling them would dominate the client's cost."""
        if not trigger and not self._kinds & _AWAITED:
            return None
        is_idle = evidence.events and time.time() > evidence.events[-1].time + _IDLE_LEDGER_INTERVAL
        return _IDLE_LEDGER_INTERVAL if is_idle else _LEDGER_INTERVAL

    async def _answer(self, session: Session, question: rekindle.Question, operation: str) -> None:
        """An operation comes between question and answer. A question with a deadline is then read again first."""
        subject = question.payload if question.exclusive else await session.handle.query(self._plan.main, wait=0)
        if deadline := session.deadlines.get(question.number):
            session.note("deadline", [subject, deadline])
        if operation:
            await self._operate(session, operation)
            if deadline:
                return
        session.note("answer")
        with contextlib.suppress(rekindle.StaleQuestion, rekindle.SessionEnded):
            await session.handle.send("answer", subject, question=question)

    async def _collect(self, session: Session, info: rekindle.SessionInfo) -> None:
        session.record(info)
        killer = self._outages.killer
        await session.wait_for_late_steps(killer)
        processes = {event.process for event in session.evidence.events if event.process}
        session.evidence.may_be_taken_over = bool(killer.faults) and any(map(killer.is_gone, processes))
        session.evidence.has_lost_agent = self._outages.lost_agents > self._earlier_lost_agents or marker(self._path).exists()
        if info.status != "completed":
            await session.record_children()
        if any(map(is_callback, session.evidence.orphans)):
            await session.record_log()
        if self._kinds & {"publish", "approval"}:
            session.evidence.published = await session.handle.query(self._plan.main, wait=0)
        if "output" in self._kinds:
            session.evidence.outputs = await session.handle.outputs(self._plan.main)

    async def _post_callbacks(self, session: Session, events: list[Event]) -> None:
        """Each holder of a URL posts its receipt once, even if its step has been undone."""
        for receipt in (event.value for event in events if event.event == "effect"):
            if receipt in self._posted or not (url := Receipt.parse(receipt).url).startswith("http"):
                continue
            self._posted.add(receipt)
            *_, id, token = map(unquote, url.split("/"))
            payload = apps_pb2.Payload(content_type="application/json", data=json.dumps(receipt).encode())
            request = apps_pb2.AppCallbackRequest(request_id=os.urandom(16), id=id, token=token, payload=payload)
            try:
                await session.call("Callback", request)
            except rekindle.ClientError as refusal:
                session.refusals.append(f"{url}: {refusal}")
            else:
                session.note("delivered", receipt)

    def _operator(self, session: Session) -> Operator:
        return Operator(session, self._plan, self._outages, self._random)

    async def _operate(self, session: Session, operation: str) -> None:
        if fork := await self._operator(session).perform(operation):
            trigger = self._random.choice(["", "", "effect", "wait"])
            await self._attend(Session(self._client, session.ledger, fork), "cancel", trigger)
