"""Plays the client of one case."""

from __future__ import annotations

import asyncio
import contextlib
import time
from collections import Counter
from collections.abc import Iterable
from dataclasses import asdict
from pathlib import Path
from typing import Any

import rekindle

from .. import untaken
from ..history import Violation, note
from ..kills import Killer
from ..oracle.evidence import Evidence
from ..oracle.sessions import Ledger, Session
from . import cases, judge
from .reference import COURSE, STOP, Reference

TWIN = "killed"
"""The suffix of the app whose workers are killed."""
_FIRST_POLL_INTERVAL = 0.02
_MAX_POLL_INTERVAL = 0.3
_FIRST_SESSION_TIMEOUT = 3
_PATIENCE_SHARE = 1 / 5
_FIRST_DOUBT_SECONDS = 1
_MAX_DOUBTS = 2
_QUIET_SECONDS = 3


class _Early(Exception):
    """The session's timeout may have come before the run reached the stop's gate, or a gate may have opened too early."""


class Comparison:
    """A case's run in Rekindle. The name of the ledger's file is the id of its session."""

    _case: cases.Case
    _session: Session

    def __init__(self, client: rekindle.AsyncClient, killer: Killer, seed: int, language: str, is_calm: bool, path: Path) -> None:
        self._client, self._killer, self._path = client, killer, path
        self._seed, self._language, self._is_calm = seed, language, is_calm
        self._outcome = judge.Outcome()
        self._repeats = 0
        self._has_doubt = False

    async def play(self, app: str, timeout: float) -> list[Violation]:
        """Runs the case until its sessions have finished, or for `timeout` seconds. Returns the broken rules."""
        # The reference needs an event loop of its own.
        self._case = await asyncio.to_thread(cases.generate, self._seed, self._language, self._is_calm)
        workflow = f"{app}-{TWIN}.stops" if self._case.is_killed else f"{app}.stops"
        # A killed program also stands still while it waits for its kill and for a new worker.
        patience = timeout * _PATIENCE_SHARE * (2 if self._case.is_killed else 1)
        try:
            await asyncio.wait_for(self._play(workflow, patience), timeout)
        except rekindle.ClientError as error:
            return [Violation("client", repr(error))]
        except asyncio.TimeoutError:
            return [Violation("hang", f"the sessions have not finished in {timeout:.0f} s")]
        return judge.check(self._case, self._outcome)

    def counts(self) -> Counter[str]:
        """What has happened, for the summary."""
        reference, events = self._case.courses[0], self._outcome.events
        counts = Counter(f"{it.event} events" for it in events if it.event in ("effect", "undo", "crash"))
        counts.update(f"`{op.kind}` cancelled" for op in self._case.program.walk() if f"cancel {op.id}" in reference.marks)
        counts.update(f"listed as `{fate}`" for fate in self._outcome.listed.values())
        counts.update({f"with stop `{self._case.stop}`": 1, "repeats with a longer timeout": self._repeats})
        counts.update({"with several courses": len(self._case.courses) > 1, "lost successes": len(reference.lost)})
        counts.update([f"judged without a reference, because {self._case.flaw}"] if self._case.flaw else [])
        return counts + Counter({"cleanup steps": len(reference.cleanups), "abandoned steps": len(reference.abandoned)})

    async def report(self) -> dict[str, Any]:
        """The program, the reference, and what the cluster says of each session."""
        sessions = {}
        for id in self._sessions().values():
            with contextlib.suppress(rekindle.ClientError):
                info, log = await self._client.session(id).status(), await self._client.session(id).logs()
                listed = list(map(asdict, info.orphaned_steps))
                sessions[id] = {"status": [info.status, info.reason], "listed": listed, "log": [line.text for line in log]}
        case = self._case
        return {"program": list(case.program.outline()), "stop": case.stop, "courses": list(map(asdict, case.courses)), "sessions": sessions}

    async def _play(self, workflow: str, patience: float) -> None:
        while True:
            path = self._own_ledger() if self._case.stop == "timeout" or len(self._case.courses) > 1 else self._path
            try:
                return await self._attend(workflow, path, patience)
            except _Early:
                note(path, "open")
                with contextlib.suppress(rekindle.SessionEnded):
                    await self._session.handle.terminate()
                self._repeats += 1

    def _own_ledger(self) -> Path:
        """A session that has been given up may still write, so each has a file. The run's path is a link to the latest."""
        path = self._path.with_suffix(f".{self._repeats}")
        self._path.unlink(missing_ok=True)
        self._path.symlink_to(path.name)
        return path

    async def _attend(self, workflow: str, path: Path, patience: float) -> None:
        case, id = self._case, f"{self._path.stem}-{self._repeats}"
        self._session = Session(self._client, Ledger(path), Evidence(id))
        limit = min(_FIRST_SESSION_TIMEOUT * 3**self._repeats, patience) if case.stop == "timeout" else None
        job, started = {"op": case.program.to_json(), "path": str(path), "workflow": workflow}, time.time()
        await self._client.start(workflow, job, id=id, timeout=limit)
        ending, watch = asyncio.create_task(self._collect()), asyncio.create_task(self._watch(patience + (limit or 0)))
        drivers = [self._steer()] if case.flaw else [self._open_gates(), self._release_abandoned()]
        tasks = [ending, watch, *map(asyncio.create_task, drivers)]
        try:
            if limit and limit < patience:
                await asyncio.wait([ending], timeout=started + limit - time.time())
                if not self._has_reached(dict(case.courses[0].gates)[STOP], started + limit):
                    raise _Early
            await asyncio.wait([ending, watch], return_when=asyncio.FIRST_COMPLETED)
            for task in (it for it in tasks if it.done()):
                task.result()
            if not ending.done():
                for role, session in self._sessions().items():
                    self._record(role, await self._client.session(session).status())
        finally:
            for task in tasks:
                task.cancel()
        self._outcome.events = self._session.evidence.events
        if self._has_doubt and self._repeats < _MAX_DOUBTS and judge.check(case, self._outcome):
            self._has_doubt = False
            raise _Early

    def _sessions(self) -> dict[int, str]:
        self._session.read()
        return {self._case.program.id: self._session.handle.id} | {it.id: it.session for it in self._session.evidence.of("start")}

    def _has_reached(self, marks: Iterable[str], before: float = float("inf")) -> bool:
        self._session.read()
        return {f"{it.event} {it.id}" for it in self._session.evidence.events if it.time < before}.issuperset(marks)

    async def _open_gates(self) -> None:
        """Sends the signals and the cancellation. The provider opens the other gates, if there is only one course."""
        kinds, courses = {op.id: op.kind for op in self._case.program.walk()}, self._case.courses
        for gate in range(max(len(it.gates) for it in courses)):
            if len(self._case.courses) == 1 and kinds.get(courses[0].gates[gate][0]) == "step":
                continue
            courses = await self._reach(gate, courses)
            id, _ = courses[0].gates[gate]
            with contextlib.suppress(rekindle.SessionEnded):
                if id == STOP:
                    if self._case.stop == "cancel":
                        await self._session.handle.cancel()
                elif kinds[id] == "signal":
                    waiter = next(it.session for it in self._session.evidence.of("begin") if it.id == id)
                    await self._client.session(waiter).send(f"signal-{id}")
                else:
                    note(self._session.ledger.path, "release", id=id)

    async def _steer(self) -> None:
        """Leads a run that has no reference to its stop, and then lets it take any course. Terminates it where it waits for ever."""
        ops, gates = {op.id: op for op in self._case.program.walk()}, dict(self._case.courses[0].gates)
        answered: set[int] = set()
        while STOP in gates and not (self._has_reached(gates[STOP]) or self._is_quiet()):
            await self._send_signals({id for id in gates if id in ops and self._has_reached(gates[id])}, answered)
            await asyncio.sleep(_MAX_POLL_INTERVAL)
        with contextlib.suppress(rekindle.SessionEnded):
            if STOP in gates:
                await self._session.handle.cancel()
        self._session.note("open")
        endless = [id for id, op in ops.items() if op.long and op.kind in ("sleep", "step")]
        while True:
            await self._send_signals(set(ops), answered)
            if self._is_quiet() and any(map(self._is_pending, endless)):
                for session in self._sessions().values():
                    with contextlib.suppress(rekindle.SessionEnded):
                        await self._client.session(session).terminate()
            await asyncio.sleep(_MAX_POLL_INTERVAL)

    async def _send_signals(self, ids: set[int], answered: set[int]) -> None:
        """Answers each of these operations that is a wait and has begun, once."""
        waits = {op.id for op in self._case.program.walk() if op.kind == "signal"}
        self._session.read()
        for event in list(self._session.evidence.of("begin")):
            if event.id in (ids & waits) - answered:
                answered.add(event.id)
                with contextlib.suppress(rekindle.SessionEnded):
                    await self._client.session(event.session).send(f"signal-{event.id}")

    def _is_pending(self, id: int) -> bool:
        return self._has_reached([f"begin {id}"]) and not any(self._has_reached([f"{end} {id}"]) for end in ("cancel", "error"))

    def _is_quiet(self) -> bool:
        return time.time() - self._session.ledger.path.stat().st_mtime > _QUIET_SECONDS

    async def _reach(self, gate: int, courses: list[Reference]) -> list[Reference]:
        """Waits until the run is at this gate of some courses, and returns those.

        No mark tells a run that has arrived from one that is on its way to further marks. So it gets some time for those, and if it then
        breaks a rule, it is repeated with more.
        """
        interval = _FIRST_POLL_INTERVAL
        marks = [(it, it.reached(gate)) for it in courses]
        while True:
            reached = [(it, its) for it, its in marks if gate < len(it.gates) and self._has_reached(its)]
            if reached:
                course, own = max(reached, key=lambda pair: len(pair[1]))
                noted = {mark for mark in own if mark.startswith(COURSE)}
                is_doubtful = any(noted < its and any(mark.startswith(COURSE) for mark in its - own) for _, its in marks)
                quiet = time.time() - self._session.ledger.path.stat().st_mtime
                if not is_doubtful or quiet >= _FIRST_DOUBT_SECONDS * 3**self._repeats:
                    self._has_doubt |= is_doubtful
                    return [it for it, its in reached if its == own and it.gates[gate][0] == course.gates[gate][0]]
            await asyncio.sleep(interval)
            interval = min(1.5 * interval, _MAX_POLL_INTERVAL)

    async def _release_abandoned(self) -> None:
        """Of several courses, a step may have a gate in one, and be abandoned in another."""
        held = {op.id for op in self._case.program.walk() if op.lingers and len(self._case.courses) > 1}
        while held:
            for id in sorted(held):
                if any(self._has_reached([it.abandoned.get(id, f"cancel {id}")]) for it in self._case.courses):
                    note(self._session.ledger.path, "release", id=id)
                    held.remove(id)
            await asyncio.sleep(_MAX_POLL_INTERVAL)

    async def _watch(self, patience: float) -> None:
        """A run that has left its course stands still. It then continues without gates, and returns if it stands again."""
        await self._standstill(patience)
        self._session.note("open")
        await self._standstill(patience)

    async def _standstill(self, patience: float) -> None:
        while (remaining := self._session.ledger.path.stat().st_mtime + patience - time.time()) > 0:
            await asyncio.sleep(remaining)

    async def _collect(self) -> None:
        """Waits for all sessions, and for the steps that outlive them."""
        self._outcome = outcome = judge.Outcome()
        while pending := [it for it in self._sessions().items() if it[0] not in outcome.statuses]:
            for role, session in pending:
                info = await self._session.wait(session)
                if kept := await untaken.keep(self._client, info):
                    outcome.listed |= {(role, name): "unreceived" for name in kept}
                else:
                    self._record(role, info)
        evidence = self._session.evidence
        while "paused" not in outcome.statuses.values():
            calls, leaves = (Counter(event.process for event in evidence.of(kind)) for kind in ("call", "leave"))
            if all(map(self._killer.is_gone, calls - leaves)):
                return
            await asyncio.sleep(_MAX_POLL_INTERVAL)
            self._session.read()

    def _record(self, role: int, info: rekindle.SessionInfo) -> None:
        self._outcome.statuses[role] = str(info.status)
        self._outcome.listed |= {(role, step.name): step.fate for step in info.orphaned_steps}
