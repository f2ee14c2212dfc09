"""Passes numbers through a pool, up to the limit in the file that the input names, once that exists."""

from pathlib import Path

import rekindle

app = rekindle.App("score", protocol="jobs.scr", global_protocol="Score")


def record(item, limit_file):
    with open(f"{limit_file}.items", "a") as items:
        items.write(f"{item}\n")


@app.role("writer")
async def writer(ctx):
    async for message in ctx.collect("worker"):
        if message.label == "row":
            await ctx.output({"item": message.payload, "member": message.index, "size": ctx.size("worker")})
        await ctx.checkpoint()


@app.role("reader")
async def reader(ctx, limit_file: str):
    limit = Path(limit_file)
    await ctx.dispatch("worker", range(int(limit.read_text()) if limit.exists() else 10**9))


@app.role("worker", count=2, processes=1)
async def worker(ctx, limit_file: str):
    while True:
        await ctx.checkpoint()
        item = await ctx.receive("reader", int)
        if item.label == "stop":
            return await ctx.send("writer", "stop")
        await ctx.step("score", record, item.payload, limit_file, idempotent=True)
        await ctx.send("writer", "row", item.payload)
        await ctx.send("reader", "ready")
