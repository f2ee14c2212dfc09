"""Workflows that hold a customer's text while they wait or work."""

import rekindle

app = rekindle.App("customers", max_concurrent_per_key=2)


@app.workflow
async def echo(ctx, text: str):
    return await ctx.step("echo", str, text)


@app.workflow
async def ticket(ctx, text: str):
    await ctx.call(echo, text)
    await ctx.signal("close")


@app.workflow
async def team(ctx, text: str):
    await ctx.call(ticket, text)


@app.workflow
async def chatter(ctx, text: str):
    """Its agent always has a report with the text on its way."""
    while True:
        await ctx.step("echo", str, text)
        await ctx.checkpoint(text)
