"""Starts a private cluster, and plays the client of each program."""

from __future__ import annotations

import asyncio
import contextlib
import json
import os
import subprocess
import sys
import time
from collections.abc import Iterator
from dataclasses import asdict
from pathlib import Path

import rekindle

from .model import Event, History
from .programs import Program

INTERPRETERS = {"python": "interpreter.py"}
_MAX_RESUMES = 5
_SIGNAL_INTERVAL = 0.3


@contextlib.contextmanager
def cluster(binary: str, language: str, directory: Path) -> Iterator[list[str]]:
    """Runs a cluster on loopback with one interpreter deployed, and yields its endpoints."""
    environment = {name: value for name, value in os.environ.items() if not name.startswith("REKINDLE_")}
    file = Path(__file__).parents[1] / "generator-app" / INTERPRETERS[language]
    command = [binary, "dev", str(file), "--endpoints", "127.0.0.1:0", "--web", "127.0.0.1:0", "-o", "json"]
    output, log = directory / "cluster.jsonl", directory / "cluster.log"
    with output.open("w") as stdout, log.open("w") as stderr:
        environment["REKINDLE_PYTHON"] = sys.executable
        process = subprocess.Popen(command, env=environment, stdin=subprocess.DEVNULL, stdout=stdout, stderr=stderr)
    try:
        while "\n" not in (text := output.read_text()):
            if process.poll() is not None:
                raise RuntimeError(f"the cluster did not start:\n{log.read_text()}")
            time.sleep(0.05)
        yield json.loads(text.partition("\n")[0])["endpoints"]
    finally:
        process.terminate()
        process.wait()


async def play(client: rekindle.AsyncClient, app: str, program: Program, path: Path, timeout: float) -> History:
    """Runs a program until its sessions have finished, or for `timeout` seconds. The file's name is the session's id."""
    path.touch()
    handle = await client.start(app, {"program": asdict(program), "path": str(path)}, id=path.stem)
    history = History(handle.id, [], {})
    inputs = asyncio.gather(_answer(handle, program), _cancel(handle, program))
    deadline = time.monotonic() + timeout
    history.statuses[handle.id] = await _finish(handle, history, deadline)
    inputs.cancel()
    with contextlib.suppress(asyncio.CancelledError):
        await inputs
    if any(op.kind == "output" for op in program.ops):
        history.outputs = await handle.outputs("main", follow=False)
    # A child may still be compensating after its parent has finished.
    while True:
        history.events = [Event(**json.loads(line)) for line in path.read_text().split("\n")[:-1]]
        children = {event.session for event in history.events} - history.statuses.keys()
        if not children:
            break
        for child in children:
            history.statuses[child] = await _finish(client.session(child), history, deadline)
    history.killed = {it for it in {event.pid for event in history.events} if (path.parent / f"killed-{it}").exists()}
    return history


async def _finish(handle: rekindle.AsyncHandle, history: History, deadline: float) -> str:
    """Waits for a session, and resumes it when it pauses. Returns its last status."""
    while True:
        try:
            result = await handle.result(deadline - time.monotonic(), or_paused=True)
        except rekindle.SessionPaused as paused:
            history.pauses.append(paused.reason)
            if len(history.pauses) > _MAX_RESUMES:
                return "paused"
            with contextlib.suppress(rekindle.NotPaused, rekindle.SessionEnded):
                await handle.resume()
        except (rekindle.SessionError, rekindle.Timeout):
            return str((await handle.status()).status)
        else:
            if handle.id == history.session:
                history.result = result
            return "completed"


async def _answer(handle: rekindle.AsyncHandle, program: Program) -> None:
    """Sends the signals, some before and some after their questions."""
    with contextlib.suppress(rekindle.SessionEnded):
        for op in program.ops:
            if op.kind == "ask":
                await asyncio.sleep(op.id % 3 * _SIGNAL_INTERVAL)
                await handle.signal("user", "answer", op.id)


async def _cancel(handle: rekindle.AsyncHandle, program: Program) -> None:
    if program.ending == "cancel":
        await asyncio.sleep(program.cancel_ms / 1000)
        with contextlib.suppress(rekindle.SessionEnded):
            await handle.cancel()
