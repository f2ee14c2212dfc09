"""The app of the segfault check: all sessions are inside a step when one of them crashes their process."""

import asyncio
import ctypes
import os
from dataclasses import dataclass

import rekindle

from programs import work

app = rekindle.App("task", protocol="protocols.scr", global_protocol="Task", processes=1)
app.external("observer")


@dataclass
class Task:
    number: int
    segfaults: bool
    progress: str
    gate: str


async def compute(task: Task) -> int:
    work.mark(task.progress, task.number)
    while not os.path.exists(task.gate):
        await asyncio.sleep(0.25)
    if task.segfaults:
        ctypes.string_at(0)
    await asyncio.sleep(1)
    return task.number**2


@app.role()
async def worker(ctx: rekindle.Context, task: Task) -> int:
    result = await ctx.step("compute", compute, task, idempotent=True)
    await ctx.send("observer", "done")
    return result
