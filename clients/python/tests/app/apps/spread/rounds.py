"""Each trainer records where it starts, and answers once the file `release` exists in the directory that is the input."""

import asyncio
import fcntl
import os
from pathlib import Path

import rekindle

# Large enough for shared memory, and for many messages between agents.
WEIGHTS = bytes(range(256)) * (24 << 10)

app = rekindle.App("rounds", spread=True)


@app.role("ps", labels=["head"])
async def ps(ctx):
    await ctx.send("trainer[*]", "weights", WEIGHTS)
    gradients = await ctx.gather("trainer")
    return [message.payload == WEIGHTS[::-1] for message in gradients]


@app.role("trainer", resources={"gpu": 1})
async def trainer(ctx, directory: Path):
    async def hold():
        while not (directory / "release").exists() and not (directory / f"release.{ctx.index}").exists():
            await asyncio.sleep(0.01)

    # The lock lasts as long as the process.
    lock = os.open(directory / f"lock.{ctx.index}", os.O_CREAT | os.O_RDWR)
    try:
        fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        raise rekindle.TerminalError(f"trainer {ctx.index} runs twice") from None
    weights = (await ctx.receive("ps")).payload
    with open(directory / f"starts.{ctx.index}", "a") as starts:
        starts.write(f"{os.environ['AGENT']} {os.environ['CUDA_VISIBLE_DEVICES']} {os.getpid()}\n")
    await ctx.step("hold", hold, idempotent=True)
    await ctx.send("ps", "gradient", bytes(weights)[::-1])
