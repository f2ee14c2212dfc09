"""An app that passes a large input to a child session of its own, and gets a large result."""

import random

import rekindle

app = rekindle.App("nested", protocol="nested.scr")
app.external("person")


@app.role()
async def caller(ctx, input):
    if input != "parent":
        await ctx.send("person", "skip")
        return input[::-1]
    result = await ctx.call("nested", random.Random(1).randbytes(5 << 20), key="child")
    await ctx.send("person", "ready")
    await ctx.receive("person")
    return result
