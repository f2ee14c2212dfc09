"""A test app in which members of a pool crash, and the `crash` branches of the protocol handle their loss.

One member survives.
"""

from typing import Any

import rekindle
from rekindle import Context

app = rekindle.App("crashes-python", protocol="crashes.scr")


@app.role("main")
async def main(ctx: Context, items: list[str]) -> list[Any]:
    return [reply.payload for reply in await ctx.dispatch("member", items)]


@app.role("member", count=3)
async def member(ctx: Context) -> None:
    if ctx.index == 1:
        raise ValueError("it does not start")
    await ctx.send("main", "hello")
    while (item := (await ctx.receive("main")).payload) is not None:
        if item == "poison":
            raise ValueError("poisoned")
        await ctx.sleep(0.01)
        await ctx.send("main", "ready", item)
