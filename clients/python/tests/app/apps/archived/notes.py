"""Workflows whose sessions leave every kind of history."""

import logging

import rekindle

app = rekindle.App("notes")


@app.workflow
async def note(ctx, text: str):
    first = await ctx.step("first", str.upper, text)
    await ctx.output(first)
    logging.getLogger("notes").warning("noted %s", text)
    return [first, await ctx.step("second", str, ctx.session)]


@app.workflow(keep="5s")
async def brief(ctx, text: str):
    return text


@app.workflow
async def count(ctx, text: str):
    """Has more outputs than the details of a session hold."""
    for number in range(600):
        await ctx.output(number)
    return text
