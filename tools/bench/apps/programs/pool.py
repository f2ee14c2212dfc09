"""The app of the pool checks. Its writer puts batches of rows at recorded offsets of one file."""

import asyncio
import os
import struct
from dataclasses import dataclass, field

import rekindle

from programs import work

ROW = struct.Struct("<qq")
BATCH_ROWS = 2000
SLOWDOWN = 10

app = rekindle.App("pool", protocol="jobs.scr", global_protocol="Pool")


@dataclass
class Job:
    items: int
    output: str
    """Gets each item with its score."""
    progress: str
    """Gets a mark when the first row arrives, and one for each batch of rows."""
    poison: int = -1
    item_seconds: float = 0
    """The first worker takes `SLOWDOWN` times as long."""


@dataclass
class Tally:
    written: int = 0
    dead_letters: list[int] = field(default_factory=list)


def score(item: int) -> int:
    return item * item % 1_000_003


def write(job: Job, first_row: int, rows: bytes) -> None:
    with open(job.output, "r+b", buffering=0) as file:
        file.seek(first_row * ROW.size)
        file.write(rows)
        os.fdatasync(file.fileno())
    work.mark(job.progress, first_row + len(rows) // ROW.size)


@app.role()
async def writer(ctx: rekindle.Context, job: Job) -> Tally:
    tally, rows = ctx.restored or (Tally(), b"")
    batch = bytearray(rows)

    async def flush() -> None:
        await ctx.step("write", write, job, tally.written, bytes(batch), idempotent=True)
        tally.written += len(batch) // ROW.size
        batch.clear()

    async for message in ctx.collect("worker", {"failed": rekindle.Failure}):
        if message.label == "stop":
            continue
        if message.label == "failed":
            tally.dead_letters.append(message.payload.message.payload)
        else:
            batch += ROW.pack(*message.payload)
        if len(batch) >= BATCH_ROWS * ROW.size or not tally.written:
            await flush()
        await ctx.checkpoint((tally, batch))
    await flush()
    return tally


@app.role()
async def reader(ctx: rekindle.Context, job: Job) -> None:
    await ctx.dispatch("worker", range(job.items))


@app.role(count=64)
async def worker(ctx: rekindle.Context, job: Job) -> None:
    seconds = job.item_seconds * (SLOWDOWN if ctx.index == 1 else 1)
    while True:
        await ctx.checkpoint()
        message = await ctx.receive("reader")
        if message.label == "stop":
            return await ctx.send("writer", "stop")
        if message.payload == job.poison:
            raise ValueError(f"item {job.poison} is poisoned")
        if seconds:
            await asyncio.sleep(seconds)
        await ctx.send("writer", "row", [message.payload, score(message.payload)])
        await ctx.send("reader", "ready")
