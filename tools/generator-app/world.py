"""The external system on which steps act: one file of events for each program."""

from __future__ import annotations

import asyncio
import functools
import json
import os
import signal
import threading
import time
from dataclasses import dataclass
from typing import Any

import rekindle

Op = dict[str, Any]

TIMEOUT = 0.1
KILL_DELAY = 0.4
"""Starting a process is slow, so one kill serves all steps that ask for it within this time."""


@dataclass(frozen=True)
class World:
    """A role's access to its program's file."""

    path: str
    session: str
    role: str

    def note(self, event: str, id: int, value: Any = None) -> None:
        """Appends an event."""
        record = {"event": event, "id": id, "value": value, "session": self.session, "role": self.role}
        with open(self.path, "a") as file:
            file.write(json.dumps({**record, "pid": os.getpid()}) + "\n")

    def values(self, event: str, id: int) -> list[Any]:
        """Returns the values of an operation's earlier events."""
        with open(self.path) as file:
            records = [json.loads(line) for line in file if line.endswith("\n")]
        return [record["value"] for record in records if (record["event"], record["id"]) == (event, id)]

    def is_among_first(self, count: int, event: str, id: int) -> bool:
        """Notes the event unless it has happened `count` times."""
        if not count or len(self.values(event, id)) >= count:
            return False
        self.note(event, id)
        return True


@functools.cache
def _schedule_kill(directory: str) -> None:
    def kill() -> None:
        open(f"{directory}/killed-{os.getpid()}", "w").close()
        os.kill(os.getpid(), signal.SIGKILL)

    threading.Timer(KILL_DELAY, kill).start()


def _act(world: World, op: Op) -> bool:
    """Makes one call of a step. Returns False if the call must never return."""
    id, key = op["id"], rekindle.idempotency_key()
    world.note("call", id, key)
    if world.is_among_first(op["errors"], "error", id):
        raise ConnectionError(id)
    if op["timeout"] == "hang" and world.is_among_first(1, "hang", id):
        return False
    if op["timeout"] == "late":
        time.sleep(2 * TIMEOUT)
    crashes = op["crash"] and world.is_among_first(1, "crash", id)
    is_duplicate = op["recovery"] == "idempotent" and key in world.values("effect", id)
    if not is_duplicate and not (crashes and op["crash"] == "before"):
        world.note("effect", id, key)
    if crashes:
        _schedule_kill(os.path.dirname(world.path))
    return not crashes


def act_in_thread(world: World, op: Op) -> str:
    """A synchronous step."""
    if not _act(world, op):
        threading.Event().wait()
    return f"receipt {op['id']}"


async def act(world: World, op: Op) -> str:
    """An asynchronous step."""
    if not _act(world, op):
        await asyncio.Event().wait()
    return f"receipt {op['id']}"


async def look_up(world: World, op: Op) -> str:
    """Finds the outcome of an interrupted step."""
    world.note("lookup", op["id"], rekindle.idempotency_key())
    if world.is_among_first(op["lookup_errors"], "lookup error", op["id"]):
        raise ConnectionError(op["id"])
    if world.values("effect", op["id"]):
        return f"receipt {op['id']}"
    if not_executed := getattr(rekindle, "NotExecuted", None):
        raise not_executed
    # Commit 9339f13e has no way to report this, so its lookups perform the step themselves.
    return await act(world, {**op, "timeout": None})


async def undo(receipt: str, world: World, op: Op) -> None:
    """A compensation."""
    world.note("undo", op["id"], receipt)
