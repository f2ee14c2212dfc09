"""Reserve, approve, charge, ship. If the session fails, is cancelled or times out, the completed steps are undone."""

import logging

import services
from pydantic import BaseModel
from services import Order

import rekindle

REVIEW_ABOVE = 500
RETRY = rekindle.Retry(attempts=5, initial="1s")

log = logging.getLogger(__name__)
app = rekindle.App("saga", protocol="saga.scr", timeout="3d")
app.external("manager")


class Confirmation(BaseModel):
    payment: str
    tracking: str


@app.role("shop")
async def shop(ctx: rekindle.Context, order: Order) -> Confirmation:
    await ctx.send("warehouse", "reserve", order)
    reservation = (await ctx.receive("warehouse", str)).payload

    if order.amount > REVIEW_ABOVE:
        log.info("an order of %s needs approval", order.amount)
        await ctx.send("manager", "review", order)
        decision = await ctx.receive("manager", str)
        if decision.label == "reject":
            raise rekindle.TerminalError(f"rejected: {decision.payload}")
    else:
        await ctx.send("manager", "skip")

    await ctx.send("bank", "charge", order)
    payment = (await ctx.receive("bank", str)).payload
    await ctx.send("warehouse", "ship", reservation)
    return Confirmation(payment=payment, tracking=(await ctx.receive("warehouse", str)).payload)


@app.role("warehouse")
async def warehouse(ctx: rekindle.Context) -> None:
    order = (await ctx.receive("shop", Order)).payload
    held = await ctx.step("reserve", services.reserve, order, idempotent=True, retry=RETRY, compensate=services.release)
    await ctx.send("shop", "reserved", held)
    reservation = (await ctx.receive("shop", str)).payload
    tracking = await ctx.step("ship", services.ship, reservation, order.address, idempotent=True, retry=RETRY)
    await ctx.send("shop", "shipped", tracking)


@app.role("bank")
async def bank(ctx: rekindle.Context) -> None:
    order = (await ctx.receive("shop", Order)).payload
    payment = await ctx.step("charge", services.charge, order, idempotent=True, retry=RETRY, compensate=services.refund)
    await ctx.send("shop", "paid", payment)
