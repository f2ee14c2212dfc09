from dataclasses import dataclass

import rekindle

app = rekindle.App("desk")
refunds = app.add_protocol("refunds", "desk.scr")


@dataclass
class Order:
    """Looks up the price of an order."""

    id: int


@refunds.role("desk")
async def desk(ctx) -> list[int]:
    refunded = []
    while (message := await ctx.receive("clerk", {"check": Order, "refund": int})).label != "close":
        if message.label == "check":
            await ctx.send("clerk", "price", message.payload.id * 10)
        elif message.label == "refund":
            refunded.append(message.payload)
    return refunded


refunds.external("clerk")


@app.workflow
async def double(ctx, number: int) -> int:
    """Doubles a number."""
    if number < 0:
        raise rekindle.TerminalError("the number is negative")
    return 2 * number
