"""Each trainer reports its devices, and holds them until the file that the input names exists."""

import asyncio
import os
from pathlib import Path

import rekindle

# A terminated trainer keeps its devices until its step has ended or this time has passed.
app = rekindle.App("train", abort_timeout=0.5)


@app.role("ps")
async def ps(ctx):
    await ctx.gather("trainer")
    return os.environ.get("CUDA_VISIBLE_DEVICES")


@app.role("trainer", resources={"gpu": 1})
async def trainer(ctx, release: Path):
    async def hold():
        (release.parent / f"{release.name}.{ctx.index}").write_text(f"{os.environ.get('CUDA_VISIBLE_DEVICES')}\n")
        while not release.exists():
            await asyncio.sleep(0.01)

    await ctx.step("hold", hold, idempotent=True)
    await ctx.send("ps", "devices")
