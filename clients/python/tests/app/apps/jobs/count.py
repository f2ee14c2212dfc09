"""Counts its members, and runs a child with each of the given sizes."""

import asyncio

import rekindle

app = rekindle.App("count", protocol="jobs.scr", global_protocol="Count")


async def child(ctx, sizes):
    try:
        return (await ctx.call("count", [], sizes=sizes))[0]
    except rekindle.SessionFailed as error:
        return error.reason


@app.role("main")
async def main(ctx, children: list[dict[str, int]]):
    return [len(await ctx.gather("member")), *await asyncio.gather(*(child(ctx, sizes) for sizes in children))]


@app.role("member", count=2, processes=1)
async def member(ctx):
    await ctx.send("main", "here", ctx.index)
