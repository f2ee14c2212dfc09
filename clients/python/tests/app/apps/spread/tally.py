"""A nondeterministic source, and a sink with a step for each item. They run until the file `stop` exists."""

import asyncio
import os
import random
from pathlib import Path

import rekindle

PROTOCOL = rekindle.Protocol("""
global protocol Tally(role source, role sink) {
    rec Next {
        choice at source { item(int) from source to sink; done() from sink to source; continue Next; }
        or { stop() from source to sink; }
    }
}
""")

app = rekindle.App("tally", protocol=PROTOCOL, spread=False)


def append(file: Path, line: object) -> None:
    with file.open("a") as lines:
        lines.write(f"{line}\n")


@app.role("source", deterministic=False)
async def source(ctx: rekindle.Context, directory: Path) -> list[int]:
    append(directory / "starts.source", f"{os.environ['AGENT']} {os.getpid()}")
    sent: list[int] = ctx.restored or []
    while True:
        await ctx.checkpoint(sent)
        if (directory / "stop").exists():
            await ctx.send("sink", "stop")
            return sent
        sent.append(random.getrandbits(48))
        await ctx.send("sink", "item", sent[-1])
        await ctx.receive("sink")
        await asyncio.sleep(0.05)


@app.role("sink")
async def sink(ctx: rekindle.Context, directory: Path) -> None:
    append(directory / "starts.sink", f"{os.environ['AGENT']} {os.getpid()}")
    while True:
        await ctx.checkpoint(None)
        message = await ctx.receive("source")
        if message.label == "stop":
            return
        await ctx.step("record", lambda item: append(directory / "recorded", item), message.payload)
        await ctx.send("source", "done")
