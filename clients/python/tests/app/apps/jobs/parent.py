"""Starts a child that sleeps, and returns its id without waiting for it."""

import rekindle

app = rekindle.App("parent", protocol="jobs.scr", global_protocol="Solo")
app.external("log")


@app.role("main")
async def main(ctx, is_parent: bool):
    if not is_parent:
        await ctx.sleep("1h")
    child = await ctx.start("parent", False, key="child")
    await ctx.send("log", "done")
    return child.id
