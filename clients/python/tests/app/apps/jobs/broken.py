"""A pool whose members handle `good` items each and fail at all later ones, until the code is repaired."""

import itertools

import rekindle

IS_REPAIRED = False

app = rekindle.App("broken", protocol="jobs.scr", global_protocol="Skip")


@app.role("reader")
async def reader(ctx):
    await ctx.dispatch("worker", itertools.count())


@app.role("worker", count=2, checkpoint_every="1h")
async def worker(ctx, good: int):
    # The padding sends the checkpoint to the blob store.
    handled, padding = ctx.restored or (0, bytes(700_000))
    while True:
        await ctx.checkpoint((handled, padding))
        item = await ctx.receive("reader")
        if handled == good and not IS_REPAIRED:
            raise ValueError("a bug")
        handled += 1
        await ctx.send("writer", "row", [item.payload, ctx.index, handled])
        await ctx.send("reader", "ready")


@app.role("writer")
async def writer(ctx):
    async for message in ctx.collect("worker", {"failed": rekindle.Failure}):
        is_row = message.label == "row"
        await ctx.output(message.payload if is_row else [message.payload.message.payload, message.index, None])
        await ctx.checkpoint()
