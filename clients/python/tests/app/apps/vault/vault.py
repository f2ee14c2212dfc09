"""An app whose sessions put a marker into every kind of value. The markers derive from the input, `<input of NAME>`."""

import asyncio
import logging
from pathlib import Path

import rekindle

app = rekindle.App("vault", protocol=Path(__file__).with_suffix(".scr"), keep_checkpoints=1)
app.external("owner")
app.limit("rare", rate="1/h", burst=10)


def refuse(text):
    rekindle.heartbeat(text.replace("input", "heartbeat"))
    raise rekindle.TerminalError(text.replace("input", "error"))


@rekindle.step(limit="rare", limit_key=lambda text: text.replace("input", "limit"))
def inflate(text):
    return text.replace("input", "large") * 50_000


@app.role("clerk", checkpoint_every=1)
async def clerk(ctx, text: str):
    def marker(kind):
        return text.replace("input", kind)

    if ctx.restored != marker("checkpoint"):
        await ctx.checkpoint(marker("kept"))
        await ctx.step("count", len, "")
    await ctx.checkpoint(marker("checkpoint"))
    if text.startswith("<input"):
        await asyncio.gather(ctx.step("refuse", refuse, text), return_exceptions=True)
        await ctx.output(marker("output"))
        logging.getLogger("vault").warning(marker("log"))
        child = await ctx.start("vault", marker("child"))
        await ctx.send_signal(child.id, "go", marker("post"), role="clerk")
        await child.result()
        await ctx.send("auditor", "note", marker("message"))
        await ctx.step("measure", str, marker("argument"))
        await ctx.publish([marker("published"), await ctx.link("owner", "ask", marker("link"))])
        await ctx.signal("go", about=marker("question"))
        await ctx.receive("owner")
        await inflate(text)
    else:
        await ctx.signal("go")
    await ctx.send("auditor", "stop")
    await ctx.send("owner", "stop")
    return marker("result")


@app.role("auditor")
async def auditor(ctx):
    while (await ctx.receive("clerk")).label != "stop":
        pass
