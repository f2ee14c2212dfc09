"""The app of the training checks. The result depends on every shard of every step, and on the order of their sum."""

import asyncio
import hashlib
import os
from collections.abc import Iterable
from dataclasses import dataclass

import numpy as np
import rekindle
from numpy.typing import NDArray

from programs import work

Array = NDArray[np.float32]

app = rekindle.App("training", protocol="jobs.scr", global_protocol="Train", hosting="process")
CHECKPOINT_EVERY = os.environ.get("CHECKPOINT_EVERY")


@dataclass
class Job:
    steps: int
    shards: int
    gradient_bytes: int
    """Of one shard."""
    state_bytes: int
    step_seconds: float
    """The time that a trainer's accelerator would take."""
    progress: str
    """Gets a mark for each step that a role computes, with the trainer's index or 0."""
    snapshot: str = ""
    """A file in which the server saves its state every `snapshot_steps`, and from which a new session resumes."""
    snapshot_steps: int = 0


def initial_state(job: Job) -> Array:
    """The weights, followed by as many earlier weights as fit."""
    return np.zeros((max(job.state_bytes // job.gradient_bytes, 2), job.gradient_bytes // 4), np.float32)


def gradient(weights: Array, shard: int) -> Array:
    target = np.linspace(shard, 3 * shard + 1, len(weights), dtype=np.float32)
    return (weights - target) * np.float32(1 / (shard + 3))


def update(state: Array, step: int, gradients: Iterable[Array]) -> None:
    row = 1 + step % (len(state) - 1)
    total = np.float32(0.001) * state[row]
    for part in gradients:
        total += part
    state[row] = state[0]
    state[0] -= np.float32(0.001) * total


def digest(state: Array) -> str:
    return hashlib.sha256(state.data).hexdigest()[:16]


def reference(job: Job) -> str:
    """The result in one process, without Rekindle."""
    state = initial_state(job)
    for step in range(job.steps):
        update(state, step, [gradient(state[0], shard) for shard in range(job.shards)])
    return digest(state)


def save_snapshot(job: Job, step: int, state: Array) -> None:
    with open(f"{job.snapshot}.new", "wb") as file:
        np.savez(file, step=step, state=state)
        os.fsync(file.fileno())
    os.replace(f"{job.snapshot}.new", job.snapshot)


def load_snapshot(job: Job) -> tuple[int, Array]:
    if not os.path.exists(job.snapshot):
        return 0, initial_state(job)
    with np.load(job.snapshot) as saved:
        return int(saved["step"]), saved["state"]


@app.role(checkpoint_every=CHECKPOINT_EVERY)
async def server(ctx: rekindle.Context, job: Job) -> str:
    step, state = ctx.restored or load_snapshot(job)
    state = np.array(state)
    while True:
        await ctx.checkpoint((step, state))
        if step == job.steps:
            break
        await ctx.send("trainer[*]", "weights", [step, state[0]])
        update(state, step, (part for reply in await ctx.gather("trainer") for part in reply.payload))
        work.mark(job.progress, step)
        step += 1
        if job.snapshot and step % job.snapshot_steps == 0:
            await ctx.step("snapshot", save_snapshot, job, step, state, idempotent=True)
    await ctx.send("trainer[*]", "stop")
    return digest(state)


@app.role(count=8, checkpoint_every=CHECKPOINT_EVERY)
async def trainer(ctx: rekindle.Context, job: Job) -> None:
    while True:
        await ctx.checkpoint()
        message = await ctx.receive("server")
        if message.label == "stop":
            return
        step, weights = message.payload
        size = ctx.size("trainer")
        shards = range((ctx.index - 1) * job.shards // size, ctx.index * job.shards // size)
        await asyncio.sleep(job.step_seconds)
        work.mark(job.progress, step, ctx.index)
        await ctx.send("server", "gradients", [gradient(weights, shard) for shard in shards])
