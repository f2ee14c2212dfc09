"""A support desk whose three roles run as separate services. Only a ticket with a refund needs `billing`."""

import rekindle

PROTOCOL = """
global protocol Desk(role triage, role notify, role billing on demand) {
  choice at triage { answer(int) from triage to notify; }
  or { hold(int) from triage to notify; refund(int) from triage to billing; refunded(int) from billing to triage; }
}
"""

app = rekindle.App("desk", protocol=rekindle.Protocol(PROTOCOL))


@rekindle.step(idempotent=True)
async def handle(ticket: int) -> int:
    """Stands for a service's work."""
    return ticket


@app.role("triage")
async def triage(ctx: rekindle.Context, order: tuple[int, bool]) -> int:
    """Returns the ticket's number."""
    ticket, needs_refund = order
    await ctx.send("notify", "hold" if needs_refund else "answer", await handle(ticket))
    if not needs_refund:
        return ticket
    await ctx.send("billing", "refund", ticket)
    return int((await ctx.receive("billing")).payload)


@app.role("notify")
async def notify(ctx: rekindle.Context) -> None:
    """Takes part in every ticket."""
    await handle((await ctx.receive("triage")).payload)


@app.role("billing")
async def billing(ctx: rekindle.Context) -> None:
    """Confirms a refund."""
    await ctx.send("triage", "refunded", await handle((await ctx.receive("triage")).payload))
