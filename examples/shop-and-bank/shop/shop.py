"""The shop's service, which owns two roles: `rekindle worker shop.py --role shop --role warehouse --max-steps 16`."""

from dataclasses import dataclass

import rekindle

app = rekindle.App("purchase", protocol="../purchase.scr", max_restarts=3)


@dataclass(frozen=True)
class Order:
    item: str
    cents: int


@app.role("shop")
async def shop(ctx: rekindle.Context, order: Order) -> str:
    await ctx.send("bank", "authorize", order.cents)
    if (await ctx.receive("bank")).label == "declined":
        await ctx.send("warehouse", "skip")
        return "declined"
    await ctx.send("warehouse", "ship", order.item)
    parcel = await ctx.receive("warehouse")
    await ctx.send("bank", "capture")
    receipt = await ctx.receive("bank")
    return f"{parcel.payload}, {receipt.payload}"


@rekindle.step(idempotent=True)
async def book_carrier(item: str) -> str:
    """Stands in for a carrier, to which you would pass `rekindle.idempotency_key()`."""
    return f"sent {item}"


@app.role("warehouse")
async def warehouse(ctx: rekindle.Context) -> None:
    request = await ctx.receive("shop")
    if request.label == "ship":
        await ctx.send("shop", "shipped", await book_carrier(request.payload))
