"""A common workflow, a rare one, and one with a long journal."""

import rekindle

app = rekindle.App("operated")


@rekindle.step(idempotent=True)
async def work(number: int) -> int:
    return number


@app.workflow
async def common(ctx: rekindle.Context, waits: bool) -> None:
    if waits:
        await ctx.signal("end")


@app.workflow
async def rare(ctx: rekindle.Context, waits: bool) -> None:
    if waits:
        await ctx.signal("end")


@app.workflow
async def long(ctx: rekindle.Context, steps: int) -> None:
    for number in range(steps):
        await work(number)
    await ctx.signal("end")
