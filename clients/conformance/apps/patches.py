"""Two releases of an app, of which the second adds a role under a patch.

`patches.scr` is the protocol of attached workers with `RELEASE=2`, and `unpatched.scr` that of the others. `author`
waits where its input says.
"""

import os

import rekindle

IS_NEW = os.environ.get("RELEASE") == "2"

app = rekindle.App("patches", protocol="patches.scr" if IS_NEW else "unpatched.scr", evict_after=0.05)


@app.role("author")
async def author(ctx: rekindle.Context, place: str) -> list[bool]:
    await ctx.send("printer", "draft")
    if place == "before":
        await ctx.signal("go")
    is_vetted = IS_NEW and await ctx.patched("legal")
    if is_vetted:
        await ctx.send("lawyer", "vet")
    if place == "within":
        await ctx.signal("go")
    await ctx.send("printer", "print")
    if place == "after":
        await ctx.signal("go")
    return [is_vetted, (await ctx.receive("printer", bool)).payload]


@app.role("printer")
async def printer(ctx: rekindle.Context) -> None:
    await ctx.receive("author")
    is_vetted = IS_NEW and await ctx.patched("legal")
    if is_vetted:
        await ctx.receive("lawyer")
    await ctx.receive("author")
    await ctx.send("author", "printed", is_vetted)


async def lawyer(ctx: rekindle.Context) -> None:
    await ctx.receive("author")
    await ctx.send("printer", "cleared")


if IS_NEW:
    app.role("lawyer")(lawyer)
