"""A test app for signals that one session sends to another, and for the heartbeats of steps."""

import asyncio
import os
from collections.abc import Awaitable
from pathlib import Path

import rekindle

app = rekindle.App("posts-python", evict_after=0.1)


@rekindle.step(idempotent=True)
def crash_once(directory: str) -> None:
    if not (marker := Path(directory, "crashed")).exists():
        marker.touch()
        os._exit(1)


async def code_of(call: Awaitable[object]) -> str:
    try:
        await call
    except rekindle.RekindleError as error:
        return error.code
    return "no error"


@app.workflow
async def pair(ctx: rekindle.Context) -> list[int]:
    return [await ctx.signal("add", int), await ctx.signal("add", int)]


@app.workflow
async def parent(ctx: rekindle.Context, directory: str) -> tuple[list[int], list[str]]:
    child = await ctx.start(pair)
    await child.send("add", 1)
    await crash_once(directory)
    await ctx.send_signal(child.id, "add", 2)
    numbers = await child
    idle = await ctx.start(pair)
    await idle.cancel()
    calls = idle.result(), ctx.send_signal(child.id, "add", 3), ctx.cancel_child(ctx.session)
    return numbers, [await code_of(call) for call in calls]


@rekindle.step(idempotent=True, retry=10, heartbeat_timeout=0.1)
async def stumble() -> int:
    last: int | None = rekindle.last_heartbeat(int)
    if last is None:
        rekindle.heartbeat(0)
        rekindle.heartbeat(1)
        raise OSError("reset")
    if last < 2:
        rekindle.heartbeat(2)
        await asyncio.Event().wait()
    return last


@rekindle.step(idempotent=True)
async def survive(directory: str) -> object:
    if (last := rekindle.last_heartbeat()) is not None:
        return last
    rekindle.heartbeat({"row": 7})
    while not Path(directory, "kill").exists():
        await asyncio.sleep(0.01)
    os._exit(1)


@app.workflow
async def export(ctx: rekindle.Context, directory: str) -> tuple[int, object]:
    return await stumble(), await survive(directory)
