"""Plays the client of one program, and checks what it leaves behind."""

from __future__ import annotations

import asyncio
import contextlib
import time
from collections import Counter
from dataclasses import asdict
from pathlib import Path
from typing import Any

import rekindle
from rekindle.client.rollbacks import AffectedStep

from . import closures, model, untaken
from .history import History, Violation, note, read_events
from .kills import Killer
from .programs import Child, Op, Program, walk
from .steps import PENDING

_MAX_RESUMES = 30
_SIGNAL_INTERVAL = 0.3
_CHILD_POLL_INTERVAL = 15
_PENDING_POLL_INTERVAL = 0.3
_PENDING_TIMEOUT = 30


class Run:
    """A program's sessions. The name of the file with their events is the id of the first."""

    def __init__(self, client: rekindle.AsyncClient, killer: Killer, program: Program, path: Path) -> None:
        self._client, self._killer, self._program, self._path = client, killer, program, path
        self.history = History(path.stem, [], {})
        self.orphaned_steps: dict[str, list[AffectedStep]] = {}
        self._resumes = 0
        self._first_kill = killer.recent

    async def play(self, app: str, timeout: float) -> list[Violation]:
        """Runs the program until its sessions have finished, or for `timeout` seconds. Returns the broken rules."""
        program, history, deadline = self._program, self.history, time.monotonic() + timeout
        self._path.touch()
        job = {"program": asdict(program), "path": str(self._path), "origin": [0, 0]}
        handle = await self._client.start(f"{app}.{program.rollback}" if program.rollback else app, job, id=history.session)
        inputs = [asyncio.create_task(it) for it in (self._signal(handle), self._cancel(handle))]
        answers = [asyncio.create_task(self._request(handle, op)) for op in program.ops if op.kind == "request"]
        if any(op.kind == "output" for op in program.ops):
            answers.append(asyncio.create_task(self._follow(handle)))
        if any(isinstance(op, Child) for op in walk(program.ops)):
            inputs.append(asyncio.create_task(self._resume_children()))
        history.statuses[handle.id] = await self._finish(handle, deadline)
        if answers and history.statuses[handle.id] in ("completed", "failed", "cancelled"):
            await asyncio.wait(answers, timeout=max(0, deadline - time.monotonic()))
        for task in inputs + answers:
            task.cancel()
            with contextlib.suppress(asyncio.CancelledError):
                await task
        return await self._check(deadline)

    def counts(self) -> Counter[str]:
        """What has happened, for the summary."""
        events = self.history.events
        starts = [event for event in events if event.event == "start"]
        counts = Counter(f"{it.event}s" for it in events if it.event in ("effect", "lookup", "undo", "resume"))
        counts["restarts"] = len(starts) - len({(event.session, event.role) for event in starts})
        counts["restores"] = sum(event.value[0] for event in starts)
        if self._program.rollback:
            effects = {(event.session, event.id, event.value) for event in events if event.event == "effect"}
            counts["reruns after rollbacks"] = len(effects) - len({effect[:2] for effect in effects})
        return counts

    async def report(self) -> dict[str, Any]:
        """The program, the history without its events, and the session's log."""
        log = [f"{line.role}: {line.text}" for line in await self._client.session(self.history.session).logs()]
        return {**vars(self.history), "events": self._path.name, "program": asdict(self._program), "log": log}

    async def _check(self, deadline: float) -> list[Violation]:
        violations = await self._check_now(deadline)
        patience = time.monotonic() + _PENDING_TIMEOUT
        while violations and all(it.rule == PENDING for it in violations) and time.monotonic() < patience:
            await asyncio.sleep(_PENDING_POLL_INTERVAL)
            violations = await self._check_now(deadline)
        return violations

    async def _collect(self, deadline: float) -> None:
        """Waits for the children, and reads the events and the reports."""
        history = self.history
        # A child may still be compensating after its parent has finished.
        while children := self._read() - history.statuses.keys():
            for child in children:
                history.statuses[child] = await self._finish(self._client.session(child), deadline)
        for id in history.statuses:
            # The steps of these programs raise no error after their effects, so an unclear one accounts for nothing.
            self.orphaned_steps[id] = [it for it in (await self._client.session(id).status()).orphaned_steps if it.fate != "unclear"]

    async def _check_now(self, deadline: float) -> list[Violation]:
        await self._collect(deadline)
        history = self.history
        history.orphans = {id: [(it.role, it.name) for it in steps] for id, steps in self.orphaned_steps.items()}
        processes = {event.process for event in history.events if event.process}
        history.killed = processes & self._killer.killed
        history.gone = set(filter(self._killer.is_gone, processes))
        history.struck = set(self._killer.roles[self._first_kill :])
        if self._killer.faults and history.struck:
            history.struck = {"main", "helper", "fragile"}
            history.attached_deaths = len(self._killer.roles) - self._first_kill
        return model.check(self._program, history)

    def _read(self) -> set[str]:
        """Reads the events, and returns their sessions."""
        self.history.events = read_events(self._path)
        return {event.session for event in self.history.events}

    async def _finish(self, handle: rekindle.AsyncHandle, deadline: float) -> str:
        """Waits for a session, and resumes it when it pauses. Returns its last status."""
        while True:
            try:
                result = await handle.result(deadline - time.monotonic(), or_paused=True)
            except rekindle.SessionPaused as paused:
                if not await self._resume(handle, paused.reason):
                    return "paused"
            except rekindle.SessionFailed:
                return "failed"
            except rekindle.SessionCancelled:
                return "cancelled"
            except (rekindle.SessionError, rekindle.Timeout):
                return str((await handle.status()).status)
            else:
                if handle.id == self.history.session:
                    self.history.result = result
                return "completed"

    async def _resume(self, handle: rekindle.AsyncHandle, reason: str) -> bool:
        self._resumes += 1
        if self._resumes > _MAX_RESUMES:
            return False
        note(self._path, "resume", reason, session=handle.id)
        with contextlib.suppress(rekindle.NotPaused, rekindle.SessionEnded):
            await handle.resume(keep=sorted(untaken.named_in(reason)), accept_changes=closures.named_in(reason) is not None)
        return True

    async def _resume_children(self) -> None:
        while True:
            await asyncio.sleep(_CHILD_POLL_INTERVAL)
            for child in map(self._client.session, self._read() - {self.history.session}):
                if (info := await child.status()).status == "paused":
                    await self._resume(child, info.reason or "")

    async def _signal(self, handle: rekindle.AsyncHandle) -> None:
        """Sends the signals, some before and some after their questions."""
        with contextlib.suppress(rekindle.SessionEnded):
            for op in self._program.ops:
                if op.kind in ("ask", "signal"):
                    await asyncio.sleep(op.id % 3 * _SIGNAL_INTERVAL)
                    if op.kind == "ask":
                        await handle.signal("user", "answer", op.id)
                    else:
                        await handle.send("tick", op.id, role="main")

    async def _request(self, handle: rekindle.AsyncHandle, op: Op) -> None:
        await asyncio.sleep(op.id % 3 * _SIGNAL_INTERVAL)
        with contextlib.suppress(rekindle.SessionEnded, rekindle.SessionError):
            self.history.replies[op.id] = await handle.request(f"request {op.id}", op.id, role="main")

    async def _follow(self, handle: rekindle.AsyncHandle) -> None:
        async for output in handle.outputs("main"):
            self.history.outputs.append(output)

    async def _cancel(self, handle: rekindle.AsyncHandle) -> None:
        if self._program.ending == "cancel":
            await asyncio.sleep(self._program.cancel_ms / 1000)
            with contextlib.suppress(rekindle.SessionEnded):
                await handle.cancel()
