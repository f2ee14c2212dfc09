"""The app of the replication checks: a worker folds the numbers of its rounds into a total, and has the chosen faults."""

import asyncio
import json
import os
import random
import time
from dataclasses import dataclass

import rekindle

from programs import work

app = rekindle.App("rounds", protocol="rounds.scr")
leaked: list[bytes] = []


@dataclass
class Job:
    rounds: int
    progress: str
    """Gets a mark each time a process computes a round, with the number of the copy."""
    ledger: str = ""
    """Gets a mark for each side effect, with the total."""
    pause: float = 0
    flip_rate: float = 0
    leak_bytes: int = 0


def fold(total: int, number: int) -> int:
    return (total * 6_364_136_223_846_793_005 + number) % 2**61


def record_unless_recorded(ledger: str, number: int, total: int) -> None:
    if all(mark.round != number for mark in work.marks(ledger)):
        work.mark(ledger, number, total)


@app.on_load("worker")
def load() -> None:
    if loads := os.environ.get("LOADS"):
        time.sleep(float(os.environ["LOAD_SECONDS"]))
        work.mark(loads)


@app.role()
async def driver(ctx: rekindle.Context, job: Job) -> int:
    number, total = ctx.restored or (0, 0)
    while number < job.rounds:
        await ctx.checkpoint((number, total))
        await asyncio.sleep(job.pause)
        number += 1
        await ctx.send("worker", "ask", number)
        total = (await ctx.receive("worker")).payload
    await ctx.send("worker", "stop")
    return int(total)


@app.role(**json.loads(os.environ.get("WORKER", "{}")))
async def worker(ctx: rekindle.Context, job: Job) -> None:
    total = ctx.restored or 0
    while True:
        await ctx.checkpoint(total)
        message = await ctx.receive("driver")
        if message.label == "stop":
            return
        total = fold(total, message.payload)
        work.mark(job.progress, message.payload, ctx.replica or 0)
        if ctx.replica == 2 and random.SystemRandom().random() < job.flip_rate:
            total ^= 1 << random.SystemRandom().randrange(61)
        if job.leak_bytes:
            leaked.append(b"x" * job.leak_bytes)
        if job.ledger:
            await ctx.step("record", work.mark, job.ledger, message.payload, total, unknown=record_unless_recorded)
        await ctx.send("driver", "answer", total)
