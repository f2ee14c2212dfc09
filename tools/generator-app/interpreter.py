"""Runs a generated program with the Python SDK. `../programs.py` defines the operations."""

from __future__ import annotations

import asyncio
from typing import Any

from world import TIMEOUT, Op, World, act, act_in_thread, look_up, undo

import rekindle
from rekindle import Context

app = rekindle.App("generated-python", protocol="program.scr", evict_after="200ms", max_restarts=4)
app.external("user")


async def run_all(ctx: Context, world: World, ops: list[Op]) -> list[Any]:
    """Runs operations in order."""
    return [await run(ctx, world, op) for op in ops]


async def run(ctx: Context, world: World, op: Op) -> Any:
    """Runs an operation, and notes its value each time, so that the model can compare replays."""
    value = await evaluate(ctx, world, op)
    world.note("value", op["id"], value)
    return value


async def evaluate(ctx: Context, world: World, op: Op) -> Any:
    """Returns an operation's value."""
    match op["kind"]:
        case "step":
            return await step(ctx, world, op)
        case "draw":
            return [str(ctx.uuid()), ctx.random.random(), ctx.now().timestamp()]
        case "sleep":
            await ctx.sleep(op["ms"] / 1000)
        case "output":
            await ctx.output(op["id"])
        case "raise":
            if world.is_among_first(1, "raise", op["id"]):
                raise RuntimeError("a planned failure")
        case "ask":
            await ctx.send("user", "ask", op["id"])
            return (await ctx.receive("user")).payload
        case "gather":
            return await asyncio.gather(*(run_all(ctx, world, branch) for branch in op["branches"]))
        case "race":
            tasks = [asyncio.create_task(run_all(ctx, world, branch)) for branch in op["branches"]]
            done, pending = await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
            for task in pending:
                task.cancel()
            # An eviction ends the branches with `Aborted`, which does not make one the winner.
            for task in done:
                task.result()
            return min(map(tasks.index, done))
        case "child":
            try:
                return await ctx.call(app.name, {"program": op["program"], "path": world.path}, key="child")
            except rekindle.SessionFailed:
                return "failed"
        case label:
            peer = "fragile" if label == "fragile" else "helper"
            await ctx.send(peer, label, op)
            return (await ctx.receive(peer)).label
    return None


async def step(ctx: Context, world: World, op: Op) -> str:
    """Returns a step's receipt, or the kind of its failure."""
    try:
        receipt: str = await ctx.step(
            op["name"],
            act_in_thread if op["thread"] else act,
            world,
            op,
            retry=rekindle.Retry(attempts=op["attempts"], initial=op["backoff_ms"] / 1000, factor=1),
            timeout=TIMEOUT if op["timeout"] else None,
            idempotent=op["recovery"] == "idempotent",
            unknown=look_up if op["recovery"] == "lookup" else None,
            compensate=undo if op["compensate"] else None,
        )
    except rekindle.StepTimeout:
        return "timeout"
    except (rekindle.OutcomeUnknown, ConnectionError) as error:
        if not op["catch"]:
            raise
        return "error" if isinstance(error, ConnectionError) else "unknown"
    return receipt


def enter(ctx: Context, job: dict[str, Any]) -> World:
    """Notes in which process a role starts."""
    world = World(job["path"], ctx.session, ctx.role)
    world.note("start", 0, ctx.restored is not None)
    return world


@app.role("main", checkpoint_every=1)
async def main(ctx: Context, job: dict[str, Any]) -> list[Any]:
    world, program = enter(ctx, job), job["program"]
    if program["first_draw"]:
        world.note("value", program["first_draw"], [str(ctx.uuid())])
    values: list[Any] = ctx.restored or []
    while len(values) < len(program["ops"]):
        op = program["ops"][len(values)]
        if op["kind"] == "checkpoint":
            await ctx.checkpoint(values if op["repeat"] else [*values, None])
            values.append(None)
        else:
            values.append(await run(ctx, world, op))
    if program["ending"] == "fail":
        raise rekindle.TerminalError("the planned ending")
    if program["ending"] == "cancel":
        await ctx.sleep("1h")
    for peer in ("helper", "fragile", "user"):
        await ctx.send(peer, "stop")
    return values


async def serve(ctx: Context, world: World) -> bool:
    """Runs one round. Returns False after `stop`."""
    message = await ctx.receive("main")
    if message.label == "stop":
        return False
    await run_all(ctx, world, message.payload["ops"])
    if message.payload["abandon"]:
        if message.label != "timed":
            world.note("raise", message.payload["id"])
            raise RuntimeError("an abandoned round")
        await ctx.sleep("1h")
    await ctx.send("main", "done")
    return True


@app.role("helper", checkpoint_every=2)
async def helper(ctx: Context, job: dict[str, Any]) -> None:
    world, program = enter(ctx, job), job["program"]
    if ctx.restored is None:
        await run_all(ctx, world, program["setup"])
    while True:
        if program["helper_checkpoint"] == "head":
            await ctx.checkpoint()
        if not await serve(ctx, world):
            return
        if program["helper_checkpoint"] == "tail":
            await ctx.checkpoint()


@app.role("fragile")
async def fragile(ctx: Context, job: dict[str, Any]) -> None:
    world = enter(ctx, job)
    while await serve(ctx, world):
        pass
