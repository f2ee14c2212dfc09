"""A role that waits in two parallel branches."""

import rekindle

app = rekindle.App("survey", protocol="observed.scr", global_protocol="Survey")
app.external("left")
app.external("right")


@app.role("main")
async def main(ctx: rekindle.Context) -> None:
    await ctx.receive("left")
    await ctx.receive("right")
