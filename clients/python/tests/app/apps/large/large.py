"""An app in which every kind of value is as large as its input says."""

import hashlib
import os
import random
from dataclasses import dataclass
from pathlib import Path

import numpy as np

import rekindle

app = rekindle.App("large", protocol="large.scr")
app.external("person")


@dataclass
class Job:
    directory: Path
    size: int
    rounds: int = 0
    text: str = ""


def fetch(job):
    with open(job.directory / "fetches", "a") as file:
        file.write("x")
    return random.Random(1).randbytes(job.size)


@app.role(checkpoint_every=1)
async def trainer(ctx, job: Job):
    done, weights = ctx.restored or (0, np.zeros(job.size // 8))
    while done < job.rounds:
        await ctx.checkpoint((done, weights))
        await ctx.send("peer", "weights", weights)
        weights = (await ctx.receive("peer")).payload
        done += 1
    await ctx.send("peer", "stop")
    data = await ctx.step("fetch", fetch, job, idempotent=True)
    await ctx.output(data)
    await ctx.send("person", "ready")
    note = (await ctx.receive("person")).payload
    return {
        "echo": job.text + note,
        "data": hashlib.sha256(data).hexdigest(),
        "weights": np.unique(weights).tolist(),
    }


@app.role()
async def peer(ctx, job: Job):
    """Never checkpoints, so the messages that the trainer's checkpoints have passed must be stored."""
    while (message := await ctx.receive("trainer")).label == "weights":
        gradient = message.payload
        gradient += 1
        crashed = job.directory / "crashed"
        if gradient[0] == 2 and not crashed.exists():
            crashed.touch()
            os._exit(1)
        await ctx.send("trainer", "gradient", gradient)
