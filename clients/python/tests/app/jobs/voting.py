"""Two rounds, each decided by two of three external voters."""

import rekindle

app = rekindle.App("voting", protocol="jobs.scr", global_protocol="Vote")
app.external("voter", count=3)


@app.role("chair")
async def chair(ctx):
    rounds = []
    for _ in range(2):
        await ctx.send("voter[*]", "ask")
        rounds.append([message.payload for message in await ctx.gather("voter")])
    await ctx.send("voter[*]", "end")
    return rounds
