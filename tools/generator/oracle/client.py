"""Plays the client, the operator and the webhooks of one plan, and collects the evidence."""

from __future__ import annotations

import asyncio
import contextlib
import json
import os
import time
from collections import Counter
from dataclasses import asdict, replace
from pathlib import Path
from random import Random
from typing import Any
from urllib.parse import unquote

import rekindle
from rekindle.client import aio, apps_pb2, messages
from rekindle.client.rollbacks import AffectedStep, Rollback
from rekindle.client.routing import Attempts

from ..history import Event, Violation, read_events
from . import judge
from .evidence import Evidence, Receipt, Report
from .outages import Outages
from .plans import Plan

_LEDGER_INTERVAL = 0.2
_MAX_STATUS_INTERVAL = 5
_EVICTION_WAIT = 1
_MAX_PAUSES = 50
_OWN_PAUSE = "the oracle's client"
_FORK_PREFIX = "fork-"


def _report(step: AffectedStep) -> Report:
    return Report(step.role, step.name, getattr(step, "arguments", ""))


class Trial:
    """A plan's sessions. The name of the ledger's file is the id of the first.

    The original does not run while its fork does, so the position of an event tells whose it is.
    """

    def __init__(self, client: rekindle.AsyncClient, outages: Outages, plan: Plan, path: Path) -> None:
        self._client, self._outages, self._plan, self._path = client, outages, plan, path
        self._random = Random(plan.seed)
        self._kinds = {action.kind for action in plan.actions()}
        self._sessions: list[Evidence] = []
        self._events: list[Event] = []
        self._size = 0
        self._posted: set[str] = set()
        self._refusals: list[str] = []

    async def play(self, app: str, timeout: float) -> list[Violation]:
        """Runs the plan until its sessions have finished, or for `timeout` seconds. Returns the broken rules."""
        try:
            await asyncio.wait_for(self._play(f"{app}.{self._plan.workflow}"), timeout)
        except rekindle.ClientError as error:
            return [Violation("client", repr(error))]
        except asyncio.TimeoutError:
            return [Violation("hang", ", ".join(f"{it.session} is {it.status}" for it in self._sessions))]
        return [violation for evidence in self._sessions for violation in judge.check(self._plan, evidence)]

    def counts(self) -> Counter[str]:
        """What has happened, for the summary."""
        counts = Counter(refusals=len(self._refusals))
        for it in self._sessions:
            counts.update(f"{event.event}s" for event in it.events if event.event in ("effect", "undo", "raise", "late step"))
            counts.update(f"`{operation}`" for operation in it.operations)
            counts.update(pauses=len(it.pauses), reports=len(it.orphans))
        return counts

    async def report(self) -> dict[str, Any]:
        """The plan, the evidence and the sessions' logs."""
        sessions = [asdict(replace(it, events=[], original=None)) for it in self._sessions]
        for session in sessions:
            with contextlib.suppress(rekindle.ClientError):
                handle = self._client.session(session["session"])
                session["log"] = [f"{line.role}: {line.text}" for line in await handle.logs()]
                session["rollbacks"] = [asdict(it) for it in (await handle.status()).rollbacks]
        return {"plan": self._plan.to_json(), "sessions": sessions, "refusals": self._refusals}

    async def _play(self, workflow: str) -> None:
        plan, first = self._plan, Evidence(self._path.stem)
        await self._start(workflow, first)
        await self._attend(first, plan.operation, plan.trigger)
        if plan.operation == "fork" and "fork" not in first.operations:
            await self._operate(first, "fork")
        elif plan.operation == "delete":
            await self._client.session(first.session).delete()
            second = Evidence(first.session, operations=["delete"], used_keys=[it.key for it in first.receipts("effect")])
            self._path, self._events, self._size = self._path.with_suffix(".again"), [], 0
            await self._start(workflow, second)
            await self._attend(second, "", "")

    async def _start(self, workflow: str, evidence: Evidence) -> None:
        self._path.touch()
        await self._client.start(workflow, {"plan": self._plan.to_json(), "path": str(self._path)}, id=evidence.session)

    async def _attend(self, evidence: Evidence, operation: str, trigger: str) -> None:
        """Serves a session until it has finished. Its status is polled only after a role has announced a question."""
        self._sessions.append(evidence)
        handle, evidence.status = self._client.session(evidence.session), "running"
        ending = asyncio.create_task(self._wait(handle))
        interval, due = _LEDGER_INTERVAL, time.monotonic() + _MAX_STATUS_INTERVAL
        try:
            while len(evidence.pauses) < _MAX_PAUSES:
                await asyncio.wait([ending], timeout=_LEDGER_INTERVAL)
                if ending.done() and ending.result().finished:
                    await self._collect(evidence, ending.result())
                    return
                news = self._read(evidence)
                if trigger in news - {"wait"}:
                    trigger = ""
                    await self._operate(evidence, operation)
                await self._post_callbacks(evidence)
                if "wait" in news:
                    interval, due = _LEDGER_INTERVAL, 0
                if not ending.done() and time.monotonic() < due:
                    continue
                info = await self._status(evidence)
                if info.status == "paused":
                    await self._resume(evidence, info)
                elif questions := [it for it in info.questions if "answer" in it.answers]:
                    subject = questions[0].payload if questions[0].exclusive else await self._query(handle)
                    if trigger == "wait":
                        trigger = ""
                        await self._operate(evidence, operation)
                    with contextlib.suppress(rekindle.StaleQuestion, rekindle.SessionEnded):
                        await handle.send("answer", subject, question=questions[0])
                    interval = _MAX_STATUS_INTERVAL
                due, interval = time.monotonic() + interval, min(2 * interval, _MAX_STATUS_INTERVAL)
                if ending.done():
                    ending = asyncio.create_task(self._wait(handle))
        finally:
            ending.cancel()

    async def _wait(self, handle: rekindle.AsyncHandle) -> rekindle.SessionInfo:
        request = apps_pb2.AppWaitRequest(id=handle.id, or_paused=True, details=True)
        return messages.session_info(await self._call("Wait", request))

    async def _call(self, method: str, request: Any) -> Any:
        """The SDK has no method that posts to a callback, or that waits and returns the whole status."""
        return await aio._call(Attempts(self._client._router, waits=method == "Wait"), method, request)

    async def _status(self, evidence: Evidence) -> rekindle.SessionInfo:
        info = await self._client.session(evidence.session).status()
        self._record(evidence, info)
        return info

    def _record(self, evidence: Evidence, info: rekindle.SessionInfo) -> None:
        evidence.status, evidence.result = str(info.status), info.result
        evidence.orphans, evidence.label = list(map(_report, info.orphaned_steps)), info.labels.get("subject")
        for rollback in info.rollbacks:
            self._record_rewind(evidence, rollback)

    def _record_rewind(self, evidence: Evidence, rollback: Rollback) -> None:
        if rollback.origin == "rewind":
            evidence.rewound = [_report(step) for step in rollback.steps if step.fate != "compensated"]

    async def _collect(self, evidence: Evidence, info: rekindle.SessionInfo) -> None:
        handle = self._client.session(evidence.session)
        self._record(evidence, info)
        self._read(evidence)
        if self._kinds & {"publish", "approval"}:
            evidence.published = await self._query(handle)
        if "output" in self._kinds:
            evidence.outputs = await handle.outputs(self._main)

    @property
    def _main(self) -> str:
        return "main" if self._plan.shape == "pair" else self._plan.workflow

    async def _query(self, handle: rekindle.AsyncHandle) -> Any:
        return await handle.query(self._main, wait=0)

    def _read(self, running: Evidence) -> set[str]:
        """Adds the new events to the evidence, and returns their kinds."""
        if (size := self._path.stat().st_size) == self._size:
            return set()
        news, self._size = read_events(self._path)[len(self._events) :], size
        self._events += news
        for event in news:
            parents = (it for it in reversed(self._sessions) if event.session.startswith(it.session))
            next(parents, running).events.append(event)
        return {event.event for event in news}

    def _note(self, event: str) -> None:
        with self._path.open("a") as file:
            file.write(json.dumps([event, 0, "", "", None, "", time.time()], separators=(",", ":")) + "\n")

    async def _post_callbacks(self, evidence: Evidence) -> None:
        """Each holder of a URL posts its receipt once, even if its step has been undone."""
        for event in evidence.events if "callback" in self._kinds else ():
            if event.event == "effect" and event.value not in self._posted and (url := Receipt.parse(event.value).url):
                self._posted.add(event.value)
                *_, session, token = map(unquote, url.split("/"))
                payload = apps_pb2.Payload(content_type="application/json", data=json.dumps(event.value).encode())
                request = apps_pb2.AppCallbackRequest(request_id=os.urandom(16), id=session, token=token, payload=payload)
                try:
                    await self._call("Callback", request)
                except rekindle.ClientError as refusal:
                    self._refusals.append(f"{url}: {refusal}")

    async def _resume(self, evidence: Evidence, info: rekindle.SessionInfo) -> None:
        if _OWN_PAUSE not in info.reason:
            evidence.pauses.append(info.reason)
        self._note("resume")
        with contextlib.suppress(rekindle.NotPaused, rekindle.SessionEnded):
            await self._client.session(evidence.session).resume()

    async def _operate(self, evidence: Evidence, operation: str) -> None:
        """The cluster may refuse an operation. The session is then judged as if it had not been requested."""
        handle = self._client.session(evidence.session)
        self._note(operation)
        try:
            match operation:
                case "cancel":
                    await handle.cancel()
                case "pause":
                    await handle.pause(_OWN_PAUSE)
                case "resize":
                    await handle.resize(helper=2)
                case "evict":
                    await asyncio.sleep(_EVICTION_WAIT)
                case "upgrade":
                    await self._outages.request("deploy")
                    if self._plan.shape == "solo":
                        await self._halt(evidence)
                    await handle.upgrade()
                case "rewind":
                    self._record_rewind(evidence, await handle.rewind(**self._target(evidence)))
                case "fork":
                    fork = await self._fork(evidence)
                case _:
                    await self._outages.request(operation)
        except rekindle.ClientError as refusal:
            if not isinstance(refusal, rekindle.InvalidRequest | rekindle.SessionEnded) and refusal.code != "INCOMPATIBLE":
                raise
            self._refusals.append(f"{operation}: {refusal}")
            return
        evidence.operations.append(operation)
        if operation == "fork":
            await self._attend(fork, "cancel", self._random.choice(["", "", "effect", "wait"]))

    def _target(self, evidence: Evidence) -> dict[str, Any]:
        """A step that has run, or else the checkpoint of `main`."""
        names = {action.id: action.name for action in self._plan.actions()}
        steps = [it for it in evidence.events if it.event == "effect" and not it.session]
        targets = [{"role": "helper[1]" if it.role == "helper" else self._main, "step": names[it.id]} for it in steps]
        return self._random.choice([*targets[-4:], {"role": self._main}])

    async def _halt(self, evidence: Evidence) -> None:
        """Pauses the session unless it has finished, and waits until it has left its agent."""
        handle = self._client.session(evidence.session)
        with contextlib.suppress(rekindle.SessionEnded):
            await handle.pause(_OWN_PAUSE)
        await self._wait(handle)
        while (info := await self._status(evidence)).agent and not info.finished:
            await asyncio.sleep(_LEDGER_INTERVAL)

    async def _fork(self, evidence: Evidence) -> Evidence:
        handle = self._client.session(evidence.session)
        await self._halt(evidence)
        self._read(evidence)
        original = replace(evidence, events=list(evidence.events))
        fork = await handle.fork(_FORK_PREFIX + handle.id, **self._target(evidence))
        if not self._plan.trigger and self._random.random() < 0.3:
            await handle.delete()
        return Evidence(fork.id, original=original)
