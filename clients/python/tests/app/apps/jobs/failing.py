"""Runs the protocol in `PROTOCOL` for ever. In `Straggle` member 2 hangs, and in `Fragile` it kills its process."""

import itertools
import os
import signal
import threading

import rekindle

PROTOCOL = os.environ["PROTOCOL"]

app = rekindle.App("failing", protocol="jobs.scr", global_protocol=PROTOCOL, abort_timeout="1h")


@app.role("master")
async def master(ctx):
    if PROTOCOL == "Ask":
        await ctx.dispatch("worker", itertools.count())
    for number in itertools.count(ctx.restored or 0):
        await ctx.checkpoint(number)
        await ctx.send("worker[*]", "task", number)
        await ctx.output([message.label for message in await ctx.gather("worker")])


@app.role("worker", count=3, processes=1)
async def worker(ctx):
    while True:
        await ctx.checkpoint()
        if PROTOCOL == "Ask":
            await ctx.send("master", "want")
        await ctx.receive("master")
        if PROTOCOL == "Ask":
            await ctx.output(ctx.size("worker"))
            continue
        if ctx.index == 2 and PROTOCOL == "Fragile" and not ctx.joined:
            os.kill(os.getpid(), signal.SIGKILL)
        if ctx.index == 2 and PROTOCOL == "Straggle":
            await ctx.step("hang", threading.Event().wait, idempotent=True)
        await ctx.send("master", "answer", 1)
