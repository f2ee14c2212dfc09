"""Charges a card, and asks for an approval first if the order is large. The card is charged once, whatever crashes.

python app.py                                                     # one session, which is kept in .rekindle/
rekindle run app.py --input '{"item": "piano", "amount": 5000}'   # asks for the approval
rekindle test app.py                                              # crashes the workflow at each event
rekindle deploy app.py                                            # to the cluster in REKINDLE_ENDPOINTS
"""

import logging
from dataclasses import dataclass

import rekindle

app = rekindle.App("my-app")


@dataclass(frozen=True)
class Order:
    item: str
    amount: int


SAMPLE = Order("book", 42)


# Side effects belong in steps. After a crash the workflow runs again, and a finished step returns its recorded result.
@rekindle.step(idempotent=True, retry=5)
async def charge(order: Order) -> str:
    """Stands in for a payment provider, to which you would pass `rekindle.idempotency_key()`."""
    logging.info("charging %d", order.amount)
    return f"paid {order.amount}"


@app.workflow
async def checkout(ctx: rekindle.Context, order: Order = SAMPLE) -> str:
    # With `about`, an approval counts only for the order that its sender has seen.
    if order.amount > 1000 and not await ctx.signal("approve", bool, about=order, timeout="24h"):
        return f"{order.item}: declined"
    return f"{order.item}: {await charge(order)}"


if __name__ == "__main__":
    # With `id="order-1"`, the next run continues this session after a kill, or returns its result.
    print(app.run(checkout, SAMPLE))
