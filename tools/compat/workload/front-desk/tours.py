"""Workflows whose sessions are stored with recorded timers, heartbeats, repairs, resolutions and signals to other sessions."""

import asyncio
from contextlib import suppress

from effects import CENTURY, perform

import rekindle

app = rekindle.App("tours", keep=CENTURY, evict_after="100ms")


@rekindle.step(idempotent=True)
def note(session: str, step: str, subject: object = None) -> str:
    return perform(session, step)


@rekindle.step
def charge(session: str, price: str) -> str:
    return perform(session, "charge")


@rekindle.step(readonly=True)
def quote(session: str) -> str:
    return perform(session, "quote")


@rekindle.step(idempotent=True, retry=rekindle.Retry(attempts=1, then="pause"))
def upload(session: str) -> str:
    if (page := rekindle.last_heartbeat()) is None:
        rekindle.heartbeat(7)
        raise ConnectionError
    return perform(session, f"page-{page}")


@app.workflow
async def timed(ctx: rekindle.Context) -> list[str]:
    """Takes another branch if a build loses the firing of a timer, or reads a withdrawn wait as a timeout."""
    await asyncio.sleep(0.05)
    objection = asyncio.ensure_future(ctx.signal("object", timeout=CENTURY))
    await asyncio.wait([objection], timeout=0.2)
    receipts = [await note(ctx.session, "quiet" if not objection.done() else "objected")]
    objection.cancel()
    await asyncio.wait([objection])
    receipts.append(await note(ctx.session, "withdrawn" if objection.cancelled() else "expired"))
    await ctx.signal("approve")
    return receipts


@app.workflow
async def beating(ctx: rekindle.Context) -> list[str]:
    """Is stored in the pause of its step, which has reported its progress."""
    receipt = await upload(ctx.session)
    await ctx.signal("approve")
    return [receipt]


@app.workflow
async def repaired(ctx: rekindle.Context) -> list[str]:
    """A repair of `quote` keeps `mail`, and repeats `charge`. An operator resolves the first charge."""
    price = await quote(ctx.session)
    receipts = [await note(ctx.session, "mail"), await charge(ctx.session, price)]
    await ctx.signal("approve", about=price)
    return receipts


@app.workflow
async def listening(ctx: rekindle.Context) -> list[str]:
    receipt = await note(ctx.session, await ctx.signal("word"))
    await ctx.signal("approve")
    return [receipt]


@app.workflow
async def signalling(ctx: rekindle.Context) -> list[str]:
    """Signals `listening`, and cancels a child."""
    await ctx.send_signal("tours.listening", "word", "heard")
    child = await ctx.start(listening)
    await ctx.cancel_child(child.id)
    with suppress(rekindle.SessionError):
        await child
    receipt = await note(ctx.session, "sent")
    await ctx.signal("approve")
    return [receipt]


@app.workflow
async def erased(ctx: rekindle.Context, name: str) -> str:
    return name
