"""Hosts `idioms.py` in Rekindle, with a provider whose gates keep a run to the schedule of its reference."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable
from dataclasses import dataclass
from typing import Any

from idioms import NEVER, Scope
from world import Op, World

import rekindle
from rekindle import Context

_BRIEF = 0.001
_FIRST_POLL_INTERVAL = 0.005
_MAX_POLL_INTERVAL = 0.2
# A role that does not wait for an abandoned step gets this much time to overtake it.
_LINGER = 0.1


async def _pass_gate(world: World, marks: list[str]) -> None:
    interval, prefixes = _FIRST_POLL_INTERVAL, ['["{}",{},'.format(*mark.split()).encode() for mark in marks]
    while True:
        with open(world.path, "rb") as file:
            ledger = file.read()
        if all(prefix in ledger for prefix in prefixes) or b'["open",' in ledger:
            return
        await asyncio.sleep(interval)
        interval = min(1.5 * interval, _MAX_POLL_INTERVAL)


async def _crash(world: World, op: Op, moment: str) -> None:
    if op.get("crash") == moment and world.is_among_first(1, "crash", op["id"]):
        world.request_kill()
        await asyncio.Event().wait()


async def _act(world: World, op: Op) -> None:
    id = op["id"]
    if rekindle.step_attempt() <= op.get("errors", 0):
        world.note("refusal", id)
        raise ConnectionRefusedError(id)
    world.note("call", id)
    try:
        await _pass_gate(world, op.get("gate", []))
        if op.get("lingers"):
            await asyncio.sleep(_LINGER)
        if op.get("declines"):
            raise rekindle.TerminalError("declined")
        await _crash(world, op, "before")
        world.note("effect", id, rekindle.idempotency_key())
        await _crash(world, op, "after")
    finally:
        world.note("leave", id)


async def _look_up(world: World, op: Op) -> None:
    if not world.values("effect", op["id"]):
        raise rekindle.NotExecuted


async def _undo(_: None, world: World, op: Op) -> None:
    await _crash(world, op, "undo")
    world.note("undo", op["id"])


@dataclass
class Durable:
    """The host of a role in Rekindle."""

    ctx: Context
    world: World
    workflow: str

    def note(self, event: str, id: int, value: Any = None) -> None:
        """Appends an event to the ledger."""
        self.world.note(event, id, value)

    def call(self, op: Op, is_protected: bool) -> Awaitable[object]:
        """Makes a call of the context."""
        name, duration = f"{op['kind']}-{op['id']}", NEVER if op.get("long") else _BRIEF
        match op["kind"]:
            case "sleep":
                return self.ctx.sleep(duration)
            case "signal":
                return self.ctx.signal(name)
            case "child":
                return self.ctx.call(self.workflow, {"op": op, "path": self.world.path, "workflow": self.workflow}, key=name)
        return self.ctx.step(
            name,
            _act,
            self.world,
            op,
            retry=rekindle.Retry(attempts=op["errors"] + 1, initial=duration, max=duration) if "errors" in op else None,
            idempotent=op["recovery"] == "idempotent",
            unknown=_look_up if op["recovery"] == "lookup" else None,
            compensate=_undo if op.get("reversible") else None,
        )

    def shield(self, work: Awaitable[None]) -> Awaitable[None]:
        """`asyncio.shield`."""
        return asyncio.shield(work)

    def failure(self) -> Exception:
        """An exception that fails the session."""
        return rekindle.TerminalError("a planned failure")

    def is_stop(self, error: BaseException) -> bool:
        """Whether the error is a cancellation."""
        return isinstance(error, asyncio.CancelledError)


async def run(ctx: Context, job: dict[str, Any]) -> None:
    """Runs a program or a child."""
    await Scope(Durable(ctx, World(job["path"], ctx.session, ctx.role), job["workflow"])).run_role(job["op"])


def add_workflow(app: rekindle.App) -> None:
    """No grace ends, so the machine's speed decides nothing."""
    app.workflow("stops", max_restarts=1000, processes=1, evict_after=0, abort_timeout=NEVER, cancel_grace=NEVER)(run)
