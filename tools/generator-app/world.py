"""The external system on which steps act: one file of events for each program. `../generator/history.py` lists them.

A *receipt* is `ID/TOKEN/KEY`: the step, its argument and its idempotency key. Each call notes its effect, and the model
decides which of them an external system would have taken for a duplicate.
"""

from __future__ import annotations

import asyncio
import contextvars
import contextlib
import functools
import json
import os
import signal
import socket
import threading
import time
from dataclasses import dataclass
from typing import Any

import rekindle

Op = dict[str, Any]

TIMEOUT = 0.1
_LIMITED_DURATION = 0.005
_KILL_POLL_INTERVAL = 0.02
_encode = json.JSONEncoder(separators=(",", ":")).encode


class Life:
    """This process until its next fault."""

    def __init__(self) -> None:
        self.name = f"{os.getpid()}-{os.urandom(4).hex()}"
        self.fault = ""
        self.survived = asyncio.Event()


_lives = [Life()]


def _append(path: str, line: list[Any]) -> None:
    file = os.open(path, os.O_WRONLY | os.O_APPEND | os.O_CREAT, 0o600)
    try:
        os.write(file, f"{_encode(line)}\n".encode())
    finally:
        os.close(file)


@dataclass(frozen=True)
class World:
    """A role's access to its program's file."""

    path: str
    session: str
    role: str

    def note(self, event: str, id: int, value: Any = None) -> None:
        """Appends an event, with the real time even in a replay."""
        _append(self.path, [event, id, self.session, self.role, value, _lives[-1].name, contextvars.Context().run(time.time)])

    def values(self, event: str, id: int) -> list[Any]:
        """Returns the values of an operation's earlier events in this session."""
        prefix = f'["{event}",{id},"{self.session}",'.encode()
        with open(self.path, "rb") as file:
            return [json.loads(line)[4] for line in file if line.startswith(prefix) and line.endswith(b"\n")]

    def is_among_first(self, count: int, event: str, id: int) -> bool:
        """Notes the event unless it has happened `count` times."""
        if not count or len(self.values(event, id)) >= count:
            return False
        self.note(event, id)
        return True

    def noise(self, id: int) -> int:
        """Returns a token that differs the first three times, as a nondeterministic computation would."""
        self.is_among_first(3, "noise", id)
        return len(self.values("noise", id))

    def request_kill(self, loop: asyncio.AbstractEventLoop | None = None) -> Life:
        """Starting a process is slow, so the driver collects the requests, and one kill serves many.

        Given the `loop` of its steps, the process can also suffer the faults that it survives.
        """
        directory, life = os.path.dirname(self.path), _lives[-1]
        _fail_when_ordered(life, f"{directory}/kill-{life.name}", loop)
        _append(f"{directory}/kills", [life.name, self.role])
        return life


@functools.cache
def _fail_when_ordered(life: Life, order: str, loop: asyncio.AbstractEventLoop | None) -> None:
    def watch() -> None:
        while not os.path.exists(order):
            time.sleep(_KILL_POLL_INTERVAL)
        with open(order) as file:
            life.fault = file.read()
        if loop is None or life.fault == "kill":
            os.kill(os.getpid(), signal.SIGKILL)
        else:
            # Between two steps, because no lease stops one that is frozen halfway.
            loop.call_soon_threadsafe(_survive, life.fault)

    threading.Thread(target=watch, daemon=True).start()


def _survive(fault: str) -> None:
    _lives[-1].survived.set()
    _lives.append(Life())
    if fault == "freeze":
        signal.raise_signal(signal.SIGSTOP)
        return
    for descriptor in map(int, os.listdir("/proc/self/fd")):
        with contextlib.suppress(OSError):
            connection = socket.socket(fileno=descriptor)
            try:
                if connection.family != socket.AF_UNIX:
                    connection.shutdown(socket.SHUT_RDWR)
            finally:
                connection.detach()


def _receipt(op: Op, token: int) -> str:
    return f"{op['id']}/{token}/{rekindle.idempotency_key()}"


def _begin(world: World, op: Op, receipt: str) -> bool:
    """Begins one call of a step. Returns whether it outlasts its timeout."""
    world.note("call", op["id"], receipt)
    if world.is_among_first(op["errors"], "refusal", op["id"]):
        raise ConnectionRefusedError(op["id"])
    return bool(op["timeout"]) and world.is_among_first(1, op["timeout"], op["id"])


def _end(world: World, op: Op, receipt: str) -> bool:
    """Has the call's effect. Returns False if the call must wait for the end of its process."""
    crashes = op["crash"] and world.is_among_first(1, "crash", op["id"])
    if not (crashes and op["crash"] in ("before", "lost request")):
        world.note("effect", op["id"], receipt)
    if crashes and op["crash"].startswith("lost"):
        raise rekindle.OutcomeUnknown(op["crash"])
    if crashes:
        world.request_kill()
    return not crashes


def act_in_thread(world: World, op: Op, token: int) -> str:
    """A synchronous step."""
    receipt = _receipt(op, token)
    if _begin(world, op, receipt):
        time.sleep(2 * TIMEOUT)
    elif op["limited"]:
        time.sleep(_LIMITED_DURATION)
    if not _end(world, op, receipt):
        threading.Event().wait()
    return receipt


async def act(world: World, op: Op, token: int) -> str:
    """An asynchronous step."""
    receipt = _receipt(op, token)
    if _begin(world, op, receipt):
        await asyncio.Event().wait()
    elif op["limited"]:
        await asyncio.sleep(_LIMITED_DURATION)
    if not _end(world, op, receipt):
        await asyncio.Event().wait()
    return receipt


async def look_up(world: World, op: Op, token: int) -> str:
    """Finds the effect of an interrupted step by its arguments, as a search for an order's payment would."""
    id = op["id"]
    world.note("lookup", id, _receipt(op, token))
    if world.is_among_first(op["lookup_errors"], "lookup error", id):
        raise ConnectionRefusedError(id)
    undone = {receipt for receipt, _ in world.values("undo", id)}
    for receipt in map(str, world.values("effect", id)):
        if receipt.startswith(f"{id}/{token}/") and receipt not in undone:
            return receipt
    if not_executed := getattr(rekindle, "NotExecuted", None):
        raise not_executed
    # Release 0.2.0 has no way to report this, so its lookups perform the step themselves.
    return await act(world, {**op, "timeout": None}, token)


async def undo(receipt: str, world: World, op: Op, token: int) -> None:
    """A compensation."""
    world.note("undo", op["id"], [receipt, rekindle.idempotency_key()])
