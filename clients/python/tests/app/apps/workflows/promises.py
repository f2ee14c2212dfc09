"""Workflows whose termination, replies, upgrades and dead letters a test observes from outside."""

import contextlib
import os
import signal
import threading
import time
import uuid
from pathlib import Path

import rekindle

app = rekindle.App("promises", evict_after=0.05, abort_timeout="10m")


def note(directory, text):
    with open(Path(directory, "effects"), "a") as file:
        file.write(f"{text}\n")


def work(directory, name):
    note(directory, f"begin {name}")
    while not Path(directory, "gate").exists():
        time.sleep(0.01)
    note(directory, f"end {name}")


@app.workflow(max_concurrent_per_key=1)
async def keyed(ctx, directory: str):
    await ctx.step("work", work, directory, ctx.session)


@app.workflow(deterministic=False)
async def lottery(ctx, directory: str):
    drawn = ctx.restored or []
    while True:
        await ctx.checkpoint(drawn)
        request = await ctx.request("draw", bool)
        drawn.append(uuid.uuid4().hex)
        await request.reply(drawn)
        if request.payload and not Path(directory, "effects").exists():
            await ctx.step("note", note, directory, "crash")
            raise ConnectionError("after the reply, and before the checkpoint")


@app.workflow(deterministic=False, on_orphan="report")
async def collect(ctx, directory: str):
    ticks = [await ctx.signal("tick")]
    await ctx.step("work", work, directory, ctx.incarnation, idempotent=True)
    return [*ticks, await ctx.signal("tick")]


@rekindle.step(idempotent=True)
def refuse_once(directory):
    is_first = not Path(directory, "effects").exists()
    note(directory, rekindle.idempotency_key())
    if is_first:
        raise ValueError("refused")


@app.workflow(deterministic=False)
async def crash_twice(ctx, directory: str):
    if ctx.incarnation == 2:
        # Usually the step's request has reached the agent by then, and is not durable yet.
        (killer := threading.Timer(0.002, os.kill, (os.getpid(), signal.SIGKILL))).start()
    with contextlib.suppress(ValueError):
        await refuse_once(directory)
    await ctx.publish("asked")
    if ctx.incarnation == 1:
        raise RuntimeError("crash")
    if ctx.incarnation == 2:
        killer.join()


@app.workflow
async def two_steps(ctx):
    names = [await ctx.step(name, str, name) for name in ("first", "second")]
    await ctx.signal("finish")
    return names


@app.map(batch=2, workers=1, max_dead_letters=3)
def invert(numbers):
    return [1 / number for number in numbers]
