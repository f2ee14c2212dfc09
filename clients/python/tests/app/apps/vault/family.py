"""Workflows whose sessions pass a text on to children, successors and other sessions."""

import asyncio

import rekindle

app = rekindle.App("family")


@app.workflow
async def nest(ctx, input: tuple[str, int]):
    text, depth = input
    return await ctx.call(nest, (text, depth - 1)) if depth else text


@app.workflow
async def visit(ctx, text: str):
    """Reads one signal. A second one that it finds unread starts the next run."""
    await ctx.call(nest, (text, 0))
    await ctx.signal("leave")


@app.workflow
async def count(ctx, text: str):
    return await ctx.step("count", len, text)


@app.workflow
async def busy(ctx, text: str):
    """Its later steps push the child out of its timeline."""
    await ctx.call(nest, (text, 0))
    await asyncio.gather(*(ctx.step("count", int, number) for number in range(1100)))


app.schedule("0 0 1 1 *", workflow=nest, input=("<schedule of sam>", 0), name="yearly")
