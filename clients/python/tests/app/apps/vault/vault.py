"""An app whose sessions put a marker into every kind of value. The markers derive from the input, `<input of NAME>`."""

import asyncio
import logging
from pathlib import Path

import rekindle

app = rekindle.App("vault", protocol=Path(__file__).with_suffix(".scr"))


def refuse(text):
    raise rekindle.TerminalError(text.replace("input", "error"))


def inflate(text):
    return text.replace("input", "large") * 50_000


@app.role("clerk", checkpoint_every=1)
async def clerk(ctx, text: str):
    def marker(kind):
        return text.replace("input", kind)

    await ctx.checkpoint(marker("checkpoint"))
    if text.startswith("<input"):
        await ctx.step("measure", len, marker("argument"))
        await asyncio.gather(ctx.step("refuse", refuse, text), return_exceptions=True)
        await ctx.send("auditor", "note", marker("message"))
        await ctx.output(marker("output"))
        await ctx.publish(marker("published"))
        logging.getLogger("vault").warning(marker("log"))
        await ctx.call("vault", marker("child"))
        await ctx.signal("go", about=marker("question"))
        await ctx.step("inflate", inflate, text)
    await ctx.send("auditor", "stop")
    return marker("result")


@app.role("auditor")
async def auditor(ctx):
    while (await ctx.receive("clerk")).label != "stop":
        pass
