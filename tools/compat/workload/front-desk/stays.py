"""Workflows of edition 3, whose sessions are stored with stops, abandoned calls, supplied results and `py2` signatures."""

import asyncio
import enum
import time
from contextlib import suppress
from dataclasses import dataclass, field
from datetime import date
from decimal import Decimal
from pathlib import PurePosixPath

from effects import CENTURY, perform, undo

import rekindle

app = rekindle.App("stays", keep=CENTURY, evict_after="100ms", cancel_grace="60s")


class Board(enum.Enum):
    HALF = 1


@dataclass
class Guest:
    name: str
    nights: list[date]
    _visits: int = 0
    wishes: set[str] = field(default_factory=set)


@rekindle.step(idempotent=True)
def note(session: str, step: str, subject: object = None) -> str:
    return perform(session, step)


@rekindle.step(idempotent=True, compensate=undo)
def reserve(session: str, seconds: float = 0) -> str:
    time.sleep(seconds)
    return perform(session, "reserve")


@rekindle.step(readonly=True)
def quote(session: str) -> str:
    return perform(session, "quote")


@rekindle.step(idempotent=True)
def welcome(session: str, guest: Guest) -> str:
    guest._visits += 1
    guest.wishes.add("quiet")
    return perform(session, "welcome")


@app.workflow
async def signed(ctx: rekindle.Context) -> list[str]:
    """Pauses if a build gives any of these values another signature, or loses the step's changes to `guest`."""
    guest = Guest("Zoë", [date(2030, 1, 31)], wishes={"view", "cot"})
    plain = {"rates": (0.5, None, True), "scan": b"\xff", 7: frozenset({"a", "b"}), "long": "x" * 100_000}
    receipts = [await welcome(ctx.session, guest)]
    receipts.append(await note(ctx.session, "open", [plain, guest, Decimal("9.90"), Board.HALF, PurePosixPath("a/b")]))
    await ctx.sleep("1ms")
    await ctx.signal("approve", about={"nights": 1})
    return receipts


@app.workflow
async def stopped(ctx: rekindle.Context) -> None:
    """Is stored during the cleanup that follows its cancellation."""

    async def leave() -> None:
        await note(ctx.session, "notify")
        await ctx.signal("approve")
        await note(ctx.session, "unlock")

    await reserve(ctx.session)
    try:
        await ctx.sleep(CENTURY)
    finally:
        await ctx.cleanup(leave())


@app.workflow
async def abandoned(ctx: rekindle.Context) -> list[str]:
    """Its booking succeeds after the timeout, and is compensated at the end."""
    with suppress(TimeoutError):
        return [await asyncio.wait_for(reserve(ctx.session, 3), 1)]
    receipt = await note(ctx.session, "apologise")
    await ctx.signal("approve")
    return [receipt]


@app.workflow
async def withdrawn(ctx: rekindle.Context) -> list[str]:
    """Gives up one wait and one timer before it waits again."""

    async def objection() -> None:
        await ctx.signal("object")

    losers = [asyncio.create_task(objection()), asyncio.ensure_future(ctx.sleep(CENTURY))]
    receipts = [await note(ctx.session, "open")]
    for loser in losers:
        loser.cancel()
    await asyncio.wait(losers)
    receipts.append(await note(ctx.session, "mail"))
    await ctx.signal("approve")
    return receipts


@app.workflow
async def supplied(ctx: rekindle.Context) -> list[str]:
    """Is stored after an operator has replaced the result of `quote`."""
    receipt = await quote(ctx.session)
    await ctx.signal("approve", about=receipt)
    return [receipt]
