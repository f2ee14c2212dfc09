"""A role that waits for a family, whose members answer in parallel."""

import rekindle

app = rekindle.App("survey", protocol="observed.scr", global_protocol="Survey")


@app.role("main")
async def main(ctx: rekindle.Context) -> None:
    await ctx.gather("voter")


@app.role("voter")
async def voter(ctx: rekindle.Context) -> None:
    await ctx.sleep("1h")
    await ctx.send("main", "vote")
