"""Two rounds, each decided by two of three external voters."""

import rekindle

app = rekindle.App("voting", protocol="jobs.scr", global_protocol="Vote")
app.external("voter", count=3)


@app.role("chair")
async def chair(ctx):
    rounds = []
    for _ in range(2):
        await ctx.send("voter[*]", "ask")
        await ctx.send("tally", "count")
        rounds.append((await ctx.receive("tally")).payload)
    await ctx.send("voter[*]", "end")
    await ctx.send("tally", "end")
    return rounds


@app.role("tally")
async def tally(ctx):
    while (await ctx.receive("chair")).label == "count":
        await ctx.send("chair", "votes", [message.payload for message in await ctx.gather("voter")])
