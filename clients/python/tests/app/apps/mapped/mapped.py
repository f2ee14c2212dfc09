"""The receiver keeps some arrays, writes to others, leaves one to a forked child, and gets one with no free descriptor."""

import os
import resource
from typing import Any

import numpy as np

import rekindle

app = rekindle.App("mapped", protocol="mapped.scr")


def check_in_child(array: Any, number: int) -> tuple[int, int]:
    """Returns the child, and a pipe whose closing starts the check."""
    reader, writer = os.pipe()
    if not (child := os.fork()):
        os.close(writer)
        os.read(reader, 1)
        os._exit(int((array != number).any()))
    os.close(reader)
    return child, writer


@app.role(checkpoint_every=1)
async def receiver(ctx: rekindle.Context) -> dict[str, Any]:
    limits = resource.getrlimit(resource.RLIMIT_NOFILE)
    kept, damaged = {}, []
    for number in range(ctx.restored or 0, 80):
        await ctx.checkpoint(number)
        # The step waits for the log, so the agent drops the messages before the checkpoint.
        await ctx.step("commit", int)
        resource.setrlimit(resource.RLIMIT_NOFILE, (0, limits[1]) if number == 20 else limits)
        await ctx.send("sender", "next", number)
        array = (await ctx.receive("sender")).payload
        resource.setrlimit(resource.RLIMIT_NOFILE, limits)
        if (array != number).any():
            damaged.append(number)
        if number == 5:
            child, pipe = check_in_child(array, number)
        elif number % 7 == 0:
            kept[number] = array
        elif number % 3 == 0:
            array[1000] = -1
    await ctx.send("sender", "stop")
    os.close(pipe)
    damaged += [number for number, array in kept.items() if (array != number).any()]
    is_mapped = any(not isinstance(array.base, bytearray) for array in kept.values())
    return {"mapped": is_mapped, "damaged": damaged, "child": os.waitpid(child, 0)[1]}


@app.role(checkpoint_every=1)
async def sender(ctx: rekindle.Context) -> None:
    while True:
        await ctx.checkpoint(None)
        message = await ctx.receive("receiver")
        if message.label == "stop":
            return
        await ctx.send("receiver", "array", np.full(50_000, message.payload))
