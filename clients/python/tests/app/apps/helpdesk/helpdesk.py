"""A ticket whose grandchild pauses."""

import rekindle
from rekindle import Context

app = rekindle.App("helpdesk", max_restarts=0)


@app.workflow
async def notify(ctx: Context) -> None:
    await ctx.stream("notifying")
    raise KeyError("locale")


@app.workflow
async def refund(ctx: Context) -> None:
    await ctx.call(notify, key="notify")


@app.workflow
async def classify(ctx: Context) -> None:
    await ctx.stream("billing")


@app.workflow
async def ticket(ctx: Context) -> None:
    await ctx.call(classify, key="classify")
    await ctx.call(refund, key="refund", labels={"team": "billing"})
