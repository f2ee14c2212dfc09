"""Holds random data, a large step result and a step with a compensation while it waits for the manager."""

import rekindle

app = rekindle.App("booking", protocol="jobs.scr", global_protocol="Pay")
app.external("manager")


def note(path, text):
    with open(path, "a") as effects:
        effects.write(f"{text}\n")


@app.role("shop")
async def shop(ctx, effects: str):
    ticket = str(ctx.uuid())
    await ctx.step("reserve", note, effects, "reserve", compensate=lambda *_: note(effects, "release"))
    large = await ctx.step("large", lambda: bytes(range(256)) * 20_000)
    await ctx.send("bank", "skip")
    await ctx.send("manager", "review", ticket)
    return [(await ctx.receive("manager")).label, ticket, large == bytes(range(256)) * 20_000]


@app.role("bank")
async def bank(ctx):
    await ctx.receive("shop")
