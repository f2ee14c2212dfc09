"""The app whose sessions `measure.py` searches."""

import rekindle

app = rekindle.App("orders")
app.external("archive")


@app.role("shop")
async def shop(ctx: rekindle.Context, number: int) -> None:
    """Fails for the first order, and leaves every tenth unfinished."""
    if number == 0:
        raise rekindle.TerminalError("out of stock")
    if number % 10 == 0:
        await ctx.sleep("1d")
    await ctx.send("archive", "done")
