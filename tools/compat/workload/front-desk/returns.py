"""An order whose refund depends on a value that changes after the charge. The recording adds each edition's arguments to `App`."""

from effects import CENTURY, perform

import rekindle

app = rekindle.App("returns", keep=CENTURY, evict_after="100ms")


@app.workflow
async def order(ctx: rekindle.Context) -> None:
    """Owes 40 when it fails."""
    session, total, shipped = ctx.session, 100, 0
    await ctx.step(
        "charge",
        lambda: perform(session, f"charge with {getattr(rekindle, '__version__', '')}"),
        compensate=lambda: perform(session, f"refund {total - shipped}"),
    )
    shipped = await ctx.step("ship", lambda: 60)
    await ctx.signal("approve")
    raise rekindle.TerminalError("the rest is out of stock")
