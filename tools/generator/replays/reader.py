"""Plays the client of a program that reads clocks and generators."""

from __future__ import annotations

import asyncio
import time
from collections import Counter
from dataclasses import asdict
from pathlib import Path
from typing import Any

import rekindle

from ..history import Event, Violation, note, read_events
from . import readings

_POLL_INTERVAL = 0.2


class Reader:
    """A program's session, and its fork. Each wait is answered only after an eviction."""

    def __init__(self, client: rekindle.AsyncClient, seed: int, path: Path) -> None:
        self._client, self._program, self._path = client, readings.Writer(seed).program(), path
        self._events: list[Event] = []
        self._reasons: list[str] = []
        self._deadline = 0.0

    async def play(self, app: str, timeout: float) -> list[Violation]:
        """Runs the program until it has finished or paused, or for `timeout` seconds. Returns the broken rules."""
        self._path.touch()
        self._deadline, program = time.monotonic() + timeout, self._program
        job = {"program": asdict(program), "path": str(self._path)}
        handles = [await self._client.start(f"{app}-readings.readings", job, id=self._path.stem)]
        for round in program.rounds:
            name = next(f"signal-{op.id}" for op in round if op.kind == "signal")
            if program.operation != "none" and any(op.id == program.line for op in round) and await self._reach(handles[0], name):
                await self._operate(handles)
            for handle in handles:
                if await self._reach(handle, name):
                    await handle.send(name)
        for handle in handles:
            await self._reach(handle, "")
        infos = [await handle.status() for handle in handles]
        self._events, self._reasons = read_events(self._path), [info.reason for info in infos]
        return readings.check(program, self._events, [str(info.status) for info in infos])

    async def _operate(self, handles: list[rekindle.AsyncHandle]) -> None:
        operation, (handle,) = self._program.operation, handles
        session = f"{handle.id}-fork" if operation == "fork" else handle.id
        note(self._path, "operation", operation, session=session)
        if operation == "fork":
            handles.append(await handle.fork(session, step="line"))
        elif operation == "rewind":
            names = [step.name for step in (await handle.rewind(step="line", dry_run=True)).steps]
            await handle.rewind(step="line", confirm=names, keep=names)
        else:
            await handle.repair("line", result=1)

    async def _reach(self, handle: rekindle.AsyncHandle, name: str) -> bool:
        """Returns whether the session has been evicted at its wait for a signal."""
        while not (info := await handle.status()).finished and info.status != "paused" and time.monotonic() < self._deadline:
            if info.status == "waiting" and any(question.label == name for question in info.questions):
                return True
            await asyncio.sleep(_POLL_INTERVAL)
        return False

    def counts(self) -> Counter[str]:
        """What has happened, for the summary."""
        reads = [event for event in self._events if event.event == "read"]
        counts = Counter(f"{event.value}s" for event in self._events if event.event == "operation")
        return counts + Counter({"repeated readings": len(reads) - len({event.id for event in reads})})

    async def report(self) -> dict[str, Any]:
        """The program, and why its sessions have stopped."""
        return {"program": asdict(self._program), "reasons": self._reasons}
