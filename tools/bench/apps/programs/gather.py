"""The app of the start check: one question to every member of a family."""

import rekindle

app = rekindle.App("gather", protocol="jobs.scr", global_protocol="Gather")


@app.role()
async def hub(ctx: rekindle.Context) -> int:
    await ctx.send("member[*]", "ask")
    return sum(answer.payload for answer in await ctx.gather("member", int))


@app.role(count=8)
async def member(ctx: rekindle.Context) -> None:
    await ctx.receive("hub")
    await ctx.send("hub", "answer", ctx.index)
