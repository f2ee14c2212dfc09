"""A shop asks a bank to charge a card. The card is charged once, whichever process crashes.

    python app.py                                                      # one session, which is kept in .rekindle/
    rekindle run app.py --input '{"item": "piano", "amount": 5000}'
    rekindle test app.py                                               # crashes each role at each event
    rekindle deploy app.py                                             # to the cluster in REKINDLE_ENDPOINTS
"""

import logging
from dataclasses import dataclass

import rekindle

app = rekindle.App("my-app", protocol="protocol.scr")


@dataclass(frozen=True)
class Order:
    item: str
    amount: int


class CardDeclined(Exception):
    """The card does not cover the amount."""


SAMPLE = Order("book", 42)


@app.role("shop")
async def shop(ctx: rekindle.Context, order: Order = SAMPLE) -> str:
    """Receives the session's input. As the first role, it also returns the session's result."""
    await ctx.send("bank", "charge", order)
    reply = await ctx.receive("bank")
    return f"{order.item}: {reply.payload}" if reply.label == "paid" else f"{order.item}: declined"


@app.role("bank")
async def bank(ctx: rekindle.Context) -> None:
    order = (await ctx.receive("shop", Order)).payload
    try:
        # Side effects belong in steps. After a crash the role runs again, and a finished step returns its result.
        receipt = await ctx.step("charge", charge_card, order, idempotent=True)
    except CardDeclined:
        await ctx.send("shop", "declined")
    else:
        await ctx.send("shop", "paid", receipt)


def charge_card(order: Order) -> str:
    """Stands in for a payment provider, to which you would pass `rekindle.idempotency_key()`."""
    if order.amount > 1000:
        raise CardDeclined(f"{order.amount} exceeds the card's limit")
    logging.info("charging %d", order.amount)
    return f"paid {order.amount}"


if __name__ == "__main__":
    print(app.run(input=SAMPLE))
