"""Plays the client of one program. It answers each wait only after the session has been evicted."""

from __future__ import annotations

import asyncio
import contextlib
import time
from collections import Counter
from dataclasses import asdict
from pathlib import Path
from typing import Any

import rekindle

from .. import untaken
from ..history import Event, Violation, note, read_events
from . import judge
from .programs import Writer

_WORKFLOW = "generated-races.races"
_FIRST_POLL_INTERVAL = 0.3
_MAX_POLL_INTERVAL = 2.0


class Replay:
    """A program's session. The name of the file with its events is its id."""

    def __init__(self, client: rekindle.AsyncClient, seed: int, path: Path) -> None:
        self._client, self._program, self._path = client, Writer(seed).program(), path
        self._events: list[Event] = []

    async def play(self, _app: str, timeout: float) -> list[Violation]:
        """Runs the program until it has finished or paused, or for `timeout` seconds. Returns the broken rules."""
        self._path.touch()
        job = {"program": asdict(self._program), "path": str(self._path)}
        handle, deadline = await self._client.start(_WORKFLOW, job, id=self._path.stem), time.monotonic() + timeout
        unsent = [op.id for op in self._program.walk() if op.kind in ("signal", "approval")]
        interval = _FIRST_POLL_INTERVAL
        kept: set[str] = set()
        while not (info := await handle.status()).finished and time.monotonic() < deadline:
            if info.status == "paused":
                if not (names := await untaken.keep(self._client, info)):
                    break
                kept |= names
            interval = min(1.3 * interval, _MAX_POLL_INTERVAL)
            if info.status == "waiting" and unsent and self._has_begun(unsent[0]):
                note(self._path, "sent", id=unsent[0])
                with contextlib.suppress(rekindle.SessionEnded):
                    await handle.send(f"signal-{unsent.pop(0)}")
                interval = _FIRST_POLL_INTERVAL
            await asyncio.sleep(interval)
        self._events = read_events(self._path)
        return judge.check(self._program, self._events, str(info.status), kept | {step.name for step in info.orphaned_steps})

    def _has_begun(self, id: int) -> bool:
        return any((event.event, event.id) == ("begin", id) for event in read_events(self._path))

    def counts(self) -> Counter[str]:
        """What has happened, for the summary."""
        kinds = {op.id: op.kind for op in self._program.walk()}
        marks = {(event.event, event.id) for event in self._events}
        counts = Counter(f"`{kinds[id]}` {'late' if mark == 'late' else 'cancelled'}" for mark, id in marks if mark in ("late", "cancel"))
        instances = len({event.process for event in self._events if event.event == "round"})
        counts.update("replays that skipped a wait" if mark == "stray" else "skipped due timers" for mark, _ in marks if mark in ("stray", "due"))
        return counts + Counter(replays=instances - 1, crashes=sum(mark == "crash" for mark, _ in marks))

    async def report(self) -> dict[str, Any]:
        """The program, and what the cluster says of its session."""
        handle = self._client.session(self._path.stem)
        info, log = await handle.status(), [line.text for line in await handle.logs()]
        listed = list(map(asdict, info.orphaned_steps))
        return {"program": asdict(self._program), "status": [info.status, info.reason], "listed": listed, "log": log}
