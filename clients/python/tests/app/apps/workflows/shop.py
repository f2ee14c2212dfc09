"""The programs with which the manual introduces workflows and flow control."""

from dataclasses import dataclass

import rekindle

Row = dict[str, int]
Receipt = str


@dataclass
class Order:
    customer: str


@rekindle.step
async def store(rows: list[Row]) -> None:
    assert len(rows) == 120


app = rekindle.App("shop")


@rekindle.step(idempotent=True, retry=5)
async def fetch(url: str) -> list[Row]:
    return [{"id": number} for number in range(120)]


@app.workflow
async def etl(ctx: rekindle.Context, url: str) -> int:
    rows = await fetch(url)
    await ctx.publish({"rows": len(rows)})
    if await ctx.signal("approve", bool, timeout="24h"):
        await store(rows)
    return len(rows)


app.limit("provider", rate="10/s", concurrent=5)


@rekindle.step(limit="provider")
async def charge(order: Order) -> Receipt:
    return f"charged {order.customer}"


@app.workflow(max_concurrent_per_key=1)
async def checkout(ctx, order: Order):
    return await charge(order)
