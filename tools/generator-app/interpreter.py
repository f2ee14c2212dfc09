"""Runs a generated program with the Python SDK. `../generator/programs.py` defines the operations."""

from __future__ import annotations

import asyncio
import os
from dataclasses import dataclass
from typing import Any

import plans
import stops
from bookings import booking
from purchases import purchase
from world import TIMEOUT, Op, World, act, act_in_thread, look_up, undo

import rekindle
from rekindle import Context

# An attached worker makes a new revision only if its manifest differs.
_KEEP = f"{24 + int(os.environ.get('REVISION', '0'))}h"
_OPTIONS: dict[str, Any] = {"evict_after": "200ms", "max_restarts": 5, "keep": _KEEP, "takeover": "1s"}
_VARIABLES = {name: value for name in ("GENERATOR_COMPARISON", "GENERATOR_TWIN") if (value := os.environ.get(name))}
# In a comparison of releases, the machine's speed decides nothing.
if _IS_COMPARED := "GENERATOR_COMPARISON" in _VARIABLES:
    _OPTIONS |= {"evict_after": 0, "abort_timeout": "1h", "processes": 1}

# The workflows of an app share its workers, so `--stops` deploys a second app for the programs that it kills.
_NAME = "-".join(filter(None, ["generated-python", _VARIABLES.get("GENERATOR_TWIN")]))
app = rekindle.App(_NAME, protocol="program.scr", environment=_VARIABLES, **_OPTIONS)

_FAILURES: dict[type[Exception], str] = {
    rekindle.StepTimeout: "timeout",
    rekindle.OutcomeUnknown: "unknown",
    ConnectionRefusedError: "error",
}


@dataclass
class Scope:
    """Where operations run. In a round, `token` is that of its message."""

    ctx: Context
    world: World
    token: int | None = None

    async def run_all(self, ops: list[Op]) -> list[Any]:
        """Runs operations in order."""
        return [await self.run(op) for op in ops]

    async def run(self, op: Op) -> Any:
        """Runs an operation, and notes its value each time, so that the model can compare replays."""
        token = (self.token if self.token is not None else self.world.noise(op["id"])) if op["noisy"] else 0
        value = await self._evaluate(op, token)
        self.world.note("value", op["id"], value)
        return value

    async def _evaluate(self, op: Op, token: int) -> Any:
        ctx, world = self.ctx, self.world
        match op["kind"]:
            case "step":
                return await self._step(op, token)
            case "purchase":
                return await purchase(ctx, world, op)
            case "booking":
                return await booking(ctx, world, op)
            case "halt":
                world.note("halt", op["id"])
                await ctx.signal("halt")
            case "draw":
                return [str(ctx.uuid()), ctx.random.random(), ctx.now().timestamp()]
            case "sleep":
                await ctx.sleep(op["ms"] / 1000)
            case "output":
                await ctx.output([op["id"], token])
                return token
            case "raise":
                if world.is_among_first(1, "raise", op["id"]):
                    raise RuntimeError("a planned failure")
            case "ask":
                await ctx.send("user", "ask", op["id"])
                return (await ctx.receive("user")).payload
            case "signal":
                return await ctx.signal("tick", timeout=0.02) or await ctx.signal("tick")
            case "request":
                request = await ctx.request(f"request {op['id']}", int)
                await request.reply(-request.payload)
                return request.payload
            case "gather":
                return await asyncio.gather(*(self.run_all(branch) for branch in op["branches"]))
            case "race":
                tasks = [asyncio.create_task(self.run_all(branch)) for branch in op["branches"]]
                done, pending = await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
                for task in pending:
                    task.cancel()
                # An eviction ends the branches with `Aborted`, which does not make one the winner.
                return min([tasks.index(task), task.result()] for task in done)
            case "child":
                job = {"program": op["program"], "path": world.path, "origin": [op["id"], token]}
                try:
                    return [token, await ctx.call(app.name, job, key=op["name"])]
                except rekindle.SessionFailed:
                    return [token, "failed"]
            case label:
                peer = "fragile" if label == "fragile" else "helper"
                await ctx.send(peer, label, [op, token])
                reply = await ctx.receive(peer)
                return [reply.label, token, reply.payload if reply.label == "done" else None]
        return None

    async def _step(self, op: Op, token: int) -> str:
        """Returns a step's receipt, or the kind of its failure."""
        self.world.note("begin", op["id"], token)
        limit: dict[str, Any] = {"limit": "slot", "limit_key": os.path.basename(self.world.path)}
        try:
            receipt: str = await self.ctx.step(
                op["name"],
                act_in_thread if op["thread"] else act,
                self.world,
                op,
                token,
                retry=rekindle.Retry(attempts=op["attempts"], initial=op["backoff_ms"] / 1000, factor=1),
                timeout=TIMEOUT if op["timeout"] else None,
                idempotent=op["recovery"] == "idempotent",
                unknown=look_up if op["recovery"] == "lookup" else None,
                compensate=undo if op["compensate"] else None,
                **(limit if op["limited"] else {}),
            )
        except (rekindle.StepTimeout, rekindle.OutcomeUnknown, ConnectionRefusedError) as error:
            failure = _FAILURES[type(error)]
            if not op["catch"] and (failure == "timeout" or op["recovery"] == "lookup"):
                self.world.note("raise", op["id"], failure)
                raise
            return failure
        return receipt

    async def serve(self, served: list[list[int]] | None) -> bool:
        """Runs one round, and adds its id and token to `served`. Returns False after `stop`."""
        message = await self.ctx.receive("main")
        if message.label == "stop":
            return False
        round, token = message.payload
        values = await Scope(self.ctx, self.world, token).run_all(round["ops"])
        if round["abandon"]:
            if message.label != "timed":
                self.world.note("raise", round["id"])
                raise RuntimeError("an abandoned round")
            await self.ctx.sleep("1h")
        if served is not None:
            served.append([round["id"], token])
        await self.ctx.send("main", "done", [served or [], values])
        return True


def enter(ctx: Context, job: dict[str, Any]) -> Scope:
    """Notes in which process a role starts."""
    world = World(job["path"], ctx.session, ctx.role)
    world.note("start", job["origin"][0], [ctx.restored is not None, job["origin"][1]])
    return Scope(ctx, world)


async def main(ctx: Context, job: dict[str, Any]) -> list[Any]:
    """Runs the program's operations, and returns their values."""
    scope, program = enter(ctx, job), job["program"]
    if program["first_draw"]:
        scope.world.note("value", program["first_draw"], [str(ctx.uuid()), ctx.now().timestamp()])
    values: list[Any] = ctx.restored or []
    while len(values) < len(program["ops"]):
        op = program["ops"][len(values)]
        if op["kind"] == "checkpoint":
            await ctx.checkpoint(values if op["repeat"] else [*values, None])
            values.append(None)
        else:
            values.append(await scope.run(op))
    if program["ending"] == "fail":
        if _IS_COMPARED:
            scope.world.note("ending", 0)
        raise rekindle.TerminalError("the planned ending")
    if program["ending"] == "cancel":
        await ctx.sleep("1h")
    for peer in ("helper", "fragile", "user"):
        await ctx.send(peer, "stop")
    return values


async def helper(ctx: Context, job: dict[str, Any]) -> None:
    """Serves rounds. It has state only if `main` can roll it back."""
    scope, program = enter(ctx, job), job["program"]
    if ctx.restored is None:
        await scope.run_all(program["setup"])
    served = (ctx.restored or []) if program["rollback"] else None
    while True:
        if program["helper_checkpoint"] == "head":
            await ctx.checkpoint(served)
        if not await scope.serve(served):
            return
        if program["helper_checkpoint"] == "tail":
            await ctx.checkpoint(served)


async def fragile(ctx: Context, job: dict[str, Any]) -> None:
    """Serves rounds until it fails."""
    scope = enter(ctx, job)
    served: list[list[int]] = []
    while await scope.serve(served):
        pass


def declare(target: rekindle.App, **options: Any) -> None:
    """Gives an app or a workflow the roles. `options` are those of `main`."""
    target.role("main", checkpoint_every=1, **options)(main)
    target.role("helper", checkpoint_every=2)(helper)
    target.role("fragile")(fragile)
    target.external("user")


declare(app)
app.limit("slot", concurrent=1)
declare(app.add_protocol("nondeterministic", "program.scr"), deterministic=False)
declare(app.add_protocol("divergent", "program.scr"), on_divergence="rollback")
if not _IS_COMPARED:
    plans.add_workflows(app)
    stops.add_workflow(app)
