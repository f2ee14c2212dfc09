"""Trainers in a ring, with unseeded noise and no steps. They train until the file `stop` exists."""

import asyncio
import os
import random
from pathlib import Path

import rekindle

app = rekindle.App("ring", spread=True, max_restarts=100)


@app.role("trainer", count=8, deterministic=False)
async def trainer(ctx, directory: str):
    size, is_first = ctx.size("trainer"), ctx.index == 1
    before, after = f"trainer[{(ctx.index - 2) % size + 1}]", f"trainer[{ctx.index % size + 1}]"
    Path(directory, f"pid.{ctx.index}").write_text(str(os.getpid()))
    step, weight = ctx.restored or (0, 0.0)
    while True:
        await ctx.checkpoint((step, weight))
        gradient = random.gauss(0, 1)
        if is_first:
            await asyncio.sleep(0.01)
            Path(directory, f"step.{step // 10}").touch()
            if Path(directory, "stop").exists():
                await ctx.send(after, "stop")
                break
            await ctx.send(after, "sum", gradient)
            total = (await ctx.receive(before)).payload
        elif (message := await ctx.receive(before)).label == "stop":
            if ctx.index < size:
                await ctx.send(after, "stop")
            break
        else:
            await ctx.send(after, "sum", message.payload + gradient)
            total = (await ctx.receive(before)).payload
        if ctx.index < size:
            await ctx.send(after, "total", total)
        step, weight = step + 1, weight - total / size
    await ctx.output([step, weight])
