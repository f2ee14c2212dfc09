"""A test app for the messaging calls `ask`, `messages` and `link` of a role's context."""

import rekindle

app = rekindle.App("links-python", protocol="links.scr", evict_after=0.1)
app.external("person")


@app.role("main")
async def main(ctx: rekindle.Context, number: int) -> list[object]:
    total = 0
    for reply in await ctx.ask("member[*]", "scale", number):
        total = (await ctx.ask("adder", "add", reply.payload)).payload
    await ctx.send("adder", "stop")
    await ctx.publish(await ctx.link("person", "check", {"total": total}))
    answer = await ctx.receive("person")
    return [answer.label, answer.payload]


@app.role("member", count=2)
async def member(ctx: rekindle.Context) -> None:
    async for message in ctx.messages("main", int):
        await ctx.send("main", "scaled", message.payload * ctx.index)


@app.role("adder")
async def adder(ctx: rekindle.Context) -> None:
    total = 0
    async for message in ctx.messages("main", int, until="stop"):
        total += message.payload
        await ctx.send("main", "total", total)
