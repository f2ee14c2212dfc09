"""Sums its members' indices in each step, until the file named by its input exists."""

import os

import rekindle

VERSION = 1

app = rekindle.App("train", protocol="jobs.scr", global_protocol="Train")


@app.role("ps")
async def ps(ctx, stop_file: str):
    step = ctx.restored or 0
    while True:
        await ctx.checkpoint(step)
        if await ctx.step("is over", os.path.exists, stop_file, idempotent=True):
            await ctx.send("trainer[*]", "stop")
            return step
        await ctx.send("trainer[*]", "weights", step)
        indices = [grad.payload - step for grad in await ctx.gather("trainer", int)]
        await ctx.output({"step": step, "indices": indices, "version": VERSION})
        step += 1


@app.role("trainer", count=2, processes=1)
async def trainer(ctx):
    while True:
        await ctx.checkpoint()
        message = await ctx.receive("ps", int)
        if message.label == "stop":
            return
        await ctx.send("ps", "grad", message.payload + ctx.index)
