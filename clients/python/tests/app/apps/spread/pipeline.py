"""A deterministic source and two nondeterministic roles. The source sends five items for each file `go.N` in the input directory."""

import asyncio
import random
from pathlib import Path

import rekindle

PROTOCOL = rekindle.Protocol("""
global protocol Pipeline(role source, role filter, role sink) {
    rec Next {
        choice at source { item(int) from source to filter; noisy(str) from filter to sink; continue Next; }
        or { stop() from source to filter; stop() from filter to sink; }
    }
}
""")

app = rekindle.App("pipeline", protocol=PROTOCOL, spread=True)


def append(file, line):
    with open(file, "a") as lines:
        lines.write(f"{line}\n")


@app.role("source", labels=["source"])
async def source(ctx, directory: Path):
    async def wait_for(name):
        while not (directory / name).exists():
            await asyncio.sleep(0.01)

    append(directory / "starts.source", "started")
    for batch in range(3):
        await ctx.step("wait", wait_for, f"go.{batch + 1}", idempotent=True)
        for item in range(5 * batch, 5 * batch + 5):
            await ctx.send("filter", "item", item)
    await ctx.send("filter", "stop")


@app.role("filter", labels=["filter"], deterministic=False)
async def add_noise(ctx, directory: Path):
    append(directory / "starts.filter", "started")
    while (message := await ctx.receive("source")).label == "item":
        await ctx.send("sink", "noisy", f"{message.payload} {random.random()}")
    await ctx.send("sink", "stop")


@app.role("sink", labels=["sink"], deterministic=False)
async def sink(ctx, directory: Path):
    append(directory / "starts.sink", "started")
    seen = []
    while (message := await ctx.receive("filter")).label == "noisy":
        seen.append(message.payload)
        append(directory / "sunk", message.payload)
    await ctx.output(seen)
