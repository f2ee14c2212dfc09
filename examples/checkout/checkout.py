"""A shop asks a bank to charge a card. The card is charged once, whichever process crashes."""

from dataclasses import dataclass
from decimal import Decimal

import rekindle


@dataclass
class Order:
    id: int
    amount: Decimal


@dataclass
class Receipt:
    order: int
    amount: Decimal
    charge: str


class CardDeclined(Exception):
    """The card does not cover the amount."""


class Unavailable(Exception):
    """The payment provider is down."""


def charge_card(order: Order) -> Receipt:
    """Stands in for a payment provider, which charges once per idempotency key."""
    if order.amount > 1000:
        raise CardDeclined(f"{order.amount} exceeds the card's limit")
    return Receipt(order.id, order.amount, charge=rekindle.idempotency_key())


app = rekindle.App("checkout", protocol="checkout.scr")


@app.role("shop")
async def shop(ctx: rekindle.Context, order: Order) -> Receipt | None:
    await ctx.send("bank", "charge", order)
    reply = await ctx.receive("bank", Receipt)
    return reply.payload if reply.label == "paid" else None


@app.role("bank")
async def bank(ctx: rekindle.Context) -> None:
    order = (await ctx.receive("shop", Order)).payload
    try:
        receipt = await ctx.step("charge", charge_card, order, idempotent=True, retry=rekindle.Retry(on=Unavailable))
    except CardDeclined:
        return await ctx.send("shop", "declined")
    await ctx.send("shop", "paid", receipt)
