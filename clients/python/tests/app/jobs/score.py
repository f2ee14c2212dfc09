"""Passes numbers through a pool, until it has the size that the input names."""

import itertools

import rekindle

app = rekindle.App("score", protocol="jobs.scr", global_protocol="Score")


@app.role("writer")
async def writer(ctx):
    async for message in ctx.collect("worker"):
        if message.label == "row":
            await ctx.output({"item": message.payload, "member": message.index, "size": ctx.size("worker")})
        await ctx.checkpoint()


@app.role("reader")
async def reader(ctx, last_size: int):
    await ctx.dispatch("worker", () if ctx.size("worker") == last_size else itertools.count())


@app.role("worker", count=2, processes=1)
async def worker(ctx):
    while True:
        await ctx.checkpoint()
        item = await ctx.receive("reader", int)
        if item.label == "stop":
            return await ctx.send("writer", "stop")
        await ctx.step("score", abs, item.payload, idempotent=True)
        await ctx.send("writer", "row", item.payload)
        await ctx.send("reader", "ready")
