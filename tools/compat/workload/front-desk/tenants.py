"""Workflows whose sessions are stored with recorded clocks, results by columns, several limits, inherited labels and held children."""

import asyncio
import random
import time
import uuid
from contextlib import suppress
from dataclasses import dataclass
from datetime import UTC, date, datetime
from decimal import Decimal
from functools import partial

from effects import CENTURY, is_held, perform, undo

import rekindle
from rekindle import Permit

app = rekindle.App("tenants", keep=CENTURY, evict_after="100ms")
app.limit("tenant", concurrent=1)
app.limit("tokens", rate="1000/s")
ROWS = 40


@dataclass
class Line:
    number: int
    weight: float
    price: Decimal
    due: date
    tags: list[str]


def tables() -> list[object]:
    lines = [Line(row, row / 7, Decimal(row) / 4, date(2030, 1, 1 + row % 28), ["tag"] * (row % 3)) for row in range(ROWS)]
    records = [{"id": row, "name": f"Zoë {row}", "note": None if row % 2 else "even"} for row in range(ROWS)]
    return [lines, records, [row / 3 for row in range(ROWS)], [*lines, *records], [(row, str(row)) for row in range(ROWS)]]


@rekindle.step(idempotent=True)
def note(session: str, step: str, subject: object = None) -> str:
    return perform(session, step)


@rekindle.step(readonly=True)
def read(session: str) -> list[object]:
    perform(session, "read")
    return tables()


def check_tables(receipt: str, session: str, subject: list[object]) -> None:
    perform(session, "undo" if subject == tables() else "altered")


@rekindle.step(compensate=check_tables)
def file_away(session: str, subject: list[object]) -> str:
    return perform(session, "file")


@rekindle.step(idempotent=True, limit=[Permit("tenant", key=lambda *_: rekindle.labels()["tenant"]), Permit("tokens", cost=30)])
def ask(session: str) -> str:
    return perform(session, f"ask-{rekindle.labels()['tenant']}")


@rekindle.step(idempotent=True)
def pay(session: str) -> str:
    receipt = perform(session, "pay")
    if is_held():
        raise rekindle.OutcomeUnknown("no reply")
    return receipt


@rekindle.step(compensate=undo)
def book(session: str) -> str:
    return perform(session, "book")


def fetch(session: str, limit: str, heartbeat_timeout: int, hedge: bool) -> str:
    return perform(session, f"fetch-{limit}-{heartbeat_timeout}-{hedge}")


@app.workflow
async def clocked(ctx: rekindle.Context) -> list[str]:
    """Pauses if a build gives its replay another time or random value."""
    # Only the durations of the monotonic clock repeat on another host.
    began = time.monotonic()
    readings = [time.time(), time.monotonic() - began, time.time_ns(), datetime.now(UTC), random.random(), uuid.uuid4()]
    receipts = [await note(ctx.session, "open", readings)]
    await asyncio.sleep(0.05)
    await ctx.output(time.time())
    receipts.append(await note(ctx.session, "mail", [time.time(), random.random()]))
    await ctx.signal("approve")
    return receipts


@app.workflow(checkpoint_every=1)
async def tabled(ctx: rekindle.Context) -> None:
    """Its checkpoint has the compensation's arguments by columns, and its journal has such a result."""
    if ctx.restored is None:
        await file_away(ctx.session, tables())
    await ctx.checkpoint(True)
    result = await read(ctx.session)
    await ctx.signal("approve")
    await note(ctx.session, "equal" if result == tables() else "altered")
    raise rekindle.TerminalError("withdrawn")


@app.workflow
async def metered(ctx: rekindle.Context) -> list[str]:
    first = await ask(ctx.session)
    await ctx.signal("approve")
    return [first, await ask(ctx.session)]


@app.workflow
async def family(ctx: rekindle.Context) -> list[str]:
    """Is stored in an operator's pause, which holds its child."""
    receipts: list[str] = await ctx.call(metered)
    return [await note(ctx.session, receipts[-1].split()[-1])]


@app.workflow
async def doubted(ctx: rekindle.Context) -> list[str]:
    """Its second call continues the first under the same idempotency key."""
    with suppress(rekindle.OutcomeUnknown):
        await pay(ctx.session)
    await ctx.signal("approve")
    return [await pay(ctx.session)]


@app.workflow
async def untaken(ctx: rekindle.Context) -> list[str]:
    """Is stored in the pause before its end, because no code has taken the booking's result."""

    async def refuse() -> None:
        await ctx.signal("refuse")
        raise LookupError

    with suppress(LookupError):
        await asyncio.gather(book(ctx.session), refuse())
    return []


@app.workflow(widen=True, max_restarts=1)
async def widened(ctx: rekindle.Context) -> list[str]:
    """Is stored in the pause that follows its widened recoveries."""
    receipt = await note(ctx.session, "open")
    if is_held():
        raise RuntimeError("the memory is corrupt")
    return [receipt]


@app.workflow
async def keywords(ctx: rekindle.Context) -> list[str]:
    """Passes its function keywords that are also options of a step. The bundle of 0.9.0 does that directly, and reads `ctx.session_id`."""

    async def page() -> str:
        return await ctx.step("fetch", partial(fetch, limit="ten", heartbeat_timeout=7, hedge=True), ctx.session)

    first = await page()
    await ctx.signal("approve")
    return [first, await page()]


@app.workflow
async def digest(ctx: rekindle.Context, tenant: str) -> str:
    return f"{tenant} {ctx.labels['tenant']} {ctx.scheduled_at is not None}"
