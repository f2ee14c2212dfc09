"""Two nondeterministic roles that depend on each other, and one that returns early."""

import random

import rekindle

PROTOCOL = """global protocol Drafts(role editor, role writer, role muse) {
  idea(N) from muse to editor; ask() from editor to writer; draft(N) from writer to editor;
}"""
app = rekindle.App("drafts", protocol=rekindle.Protocol(PROTOCOL))


@app.role("editor", deterministic=False)
async def editor(ctx):
    idea = (await ctx.receive("muse")).payload
    await ctx.send("writer", "ask")
    await ctx.receive("writer")
    await ctx.step("edit", int, idempotent=True)
    await ctx.signal("print", about=idea)
    return idea


@app.role("writer", deterministic=False)
async def writer(ctx):
    await ctx.receive("editor")
    await ctx.send("editor", "draft", random.random())


@app.role("muse", deterministic=False)
async def muse(ctx):
    await ctx.send("editor", "idea", await ctx.step("dream", random.random))
