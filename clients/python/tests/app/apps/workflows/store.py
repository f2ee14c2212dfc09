"""An app with several workflows and protocols."""

import asyncio
import os
import urllib.request
from dataclasses import dataclass

import rekindle

app = rekindle.App("store", evict_after=0.05)


@dataclass
class Total:
    rows: int


@rekindle.step(idempotent=True, retry=5)
async def fetch(url: str) -> list[str]:
    return list(url)


@rekindle.step(idempotent=True)
def pid() -> int:
    return os.getpid()


@rekindle.step(idempotent=True)
def post(url: str) -> None:
    urllib.request.build_opener(urllib.request.ProxyHandler({})).open(url, b'{"rows": 7}').close()


@app.workflow
async def etl(ctx: rekindle.Context, url: str) -> Total:
    rows = await fetch(url)
    ctx.label("source", url)
    await ctx.publish({"rows": len(rows)})
    return Total(len(rows) if await ctx.signal("approve", bool, timeout="24h") else 0)


@app.workflow
async def where(ctx: rekindle.Context) -> int:
    return await pid()


@app.workflow(timeout="1h")
async def parent(ctx: rekindle.Context) -> list:
    return [await pid(), await ctx.call(where), await ctx.call("store.ping")]


@app.workflow
async def refunds(ctx: rekindle.Context, amounts: list[int]) -> list[int]:
    return [amount for amount in amounts if await ctx.signal("approve", bool, about=amount)]


@app.workflow
async def cart(ctx: rekindle.Context) -> list[str]:
    items = ctx.restored or []
    while True:
        await ctx.checkpoint(items)
        waits = [asyncio.create_task(it) for it in (ctx.request("add", str), ctx.signal("checkout"))]
        await asyncio.wait(waits, return_when=asyncio.FIRST_COMPLETED)
        if waits[0].done():
            items.append(waits[0].result().payload)
            await waits[0].result().reply(len(items))
        if waits[1].done():
            return items
        waits[1].cancel()


@app.workflow
async def webhook(ctx: rekindle.Context, is_early: bool) -> Total | None:
    callback = ctx.callback(Total)
    await (post(callback.url) if is_early else ctx.publish(callback.url))
    total = await callback.wait("1h")
    await ctx.signal("finish")
    return total


ping = app.add_protocol(
    "ping",
    rekindle.Protocol("""
        global protocol Ping(role left, role right) {
          ping() from left to right;
          pong(Text) from right to left;
        }
    """),
)


@ping.role()
async def left(ctx: rekindle.Context) -> str:
    await ctx.send("right", "ping")
    return (await ctx.receive("right")).payload


@ping.role()
async def right(ctx: rekindle.Context) -> None:
    await ctx.receive("left")
    await ctx.send("left", "pong", "pong")
