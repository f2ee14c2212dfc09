"""Workflows without a protocol.

In Rust, `hook` has a web callback, and `blocking` a thread that outlasts a cancellation.
"""

import asyncio
import os
from pathlib import Path

import doubts
import edits
import keys
import ledger

import rekindle

app = rekindle.App("workflows-python", evict_after=0.1, takeover=1)
app.workflow(name="reporting", deterministic=False, on_orphan="report", checkpoint_every=1000, claim_timeout=600)(ledger.play)
app.workflow(name="pausing", deterministic=False, on_orphan="pause", claim_timeout=600)(ledger.play)
app.workflow(name="doubting", checkpoint_every=1)(doubts.play)
app.workflow(name="wavering", deterministic=False, on_orphan="report")(doubts.play)
app.workflow(name="edited", on_change="report")(edits.play)
app.workflow(name="strict", on_change="pause")(edits.play)
keys.declare(app)


@rekindle.step(idempotent=True)
def crash_once(directory: str) -> None:
    marker = Path(directory, "crashed")
    if not marker.exists():
        marker.touch()
        os._exit(1)


@app.workflow
async def double(ctx: rekindle.Context, number: int) -> int:
    return 2 * number


@app.workflow
async def named(ctx: rekindle.Context) -> list[str]:
    before = ctx.session
    await ctx.step("one", int, idempotent=True)
    after = ctx.session
    await ctx.step("two", int, idempotent=True)
    return [before, after, ctx.callback().url]


@app.workflow
async def reminder(ctx: rekindle.Context) -> list[int | None]:
    callback = ctx.callback(int, web=True)
    await ctx.publish(callback.url)
    answers = [await callback.wait(0.01), await callback.wait(0.01), await callback.wait("1h")]
    await ctx.signal("end")
    return answers


@app.workflow
async def refund(ctx: rekindle.Context, directory: str) -> list[object]:
    ctx.label("kind", "refund")
    callback = ctx.callback(int)
    await ctx.publish(callback.url)
    amount = await ctx.call(double, await callback)
    approved = await ctx.signal("approve", bool, about=amount)
    await crash_once(directory)
    return [amount, approved, await ctx.signal("late", int, timeout=0.01)]


@app.workflow(checkpoint_every=1)
async def counter(ctx: rekindle.Context) -> int:
    total: int = ctx.restored or 0
    while True:
        await ctx.checkpoint(total)
        add, stop = asyncio.create_task(ctx.request("add", int)), asyncio.create_task(ctx.signal("stop"))
        await asyncio.wait([add, stop], return_when=asyncio.FIRST_COMPLETED)
        if stop.done():
            return total
        stop.cancel()
        total += add.result().payload
        await add.result().reply(total)
