"""Workflows with draws, timestamps and ledgers, whose sessions are stored both by an agent's workers and by attached ones.

A step is a verb, followed by any values that a replay must keep. Each workflow returns the receipts that it relies on.
"""

import asyncio
import time
from dataclasses import dataclass
from datetime import UTC, datetime

from effects import CENTURY, is_held, perform, perform_and_hold, undo

import rekindle

app = rekindle.App(
    "billing", keep=CENTURY, evict_after="100ms", keep_checkpoints=2, claim_timeout="100ms", on_change="report", on_orphan="report"
)


@dataclass
class Order:
    session: str
    cents: int


@rekindle.step(idempotent=True)
def charge(order: Order) -> str:
    return perform(order.session, "charge")


@rekindle.step(readonly=True)
def quote(session: str) -> str:
    return perform(session, "quote")


@rekindle.step
def stamp(session: str, step: str, at: datetime | float) -> str:
    return perform(session, step)


def draw(ctx: rekindle.Context) -> str:
    return f"{ctx.uuid()} {ctx.random.random()} {ctx.now().isoformat()}"


async def show(ctx: rekindle.Context, step: str) -> str:
    """The receipt is made from the role's present values, so a recorded result cannot hide a different draw."""
    await ctx.step("show", perform, ctx.session, step)
    return f"{ctx.session} {step}"


async def begin(ctx: rekindle.Context, account: str) -> list[str]:
    # Only a role that has lost its checkpoint comes here after the recording.
    if not is_held():
        raise rekindle.TerminalError("not restored")
    await show(ctx, account)
    return []


@app.workflow(commit="pipelined")
async def draws(ctx: rekindle.Context) -> list[str]:
    first = await show(ctx, f"draw {draw(ctx)}")
    await ctx.signal("approve", about=first)
    return [first, await show(ctx, f"draw {draw(ctx)}")]


@app.workflow(checkpoint_every=1)
async def saves_first(ctx: rekindle.Context) -> list[str]:
    account = f"draw {ctx.uuid()} {ctx.random.random()} {ctx.now().isoformat()}"
    months: list[str] = await begin(ctx, account) if ctx.restored is None else ctx.restored
    while len(months) < 4:
        await ctx.checkpoint(months)
        months.append(await show(ctx, f"draw {draw(ctx)}"))
        if len(months) == 3:
            await ctx.signal("approve")
    return [f"{ctx.session} {account}", *months]


@app.workflow(checkpoint_every=1)
async def saves_last(ctx: rekindle.Context) -> list[str]:
    account = f"draw {draw(ctx)}"
    months: list[str] = await begin(ctx, account) if ctx.restored is None else ctx.restored
    while len(months) < 4:
        months.append(await show(ctx, f"draw {draw(ctx)}"))
        if len(months) == 3:
            await ctx.signal("approve")
        await ctx.checkpoint(months)
    return [f"{ctx.session} {account}", *months]


@app.workflow
async def timestamps(ctx: rekindle.Context) -> list[str]:
    first = await stamp(ctx.session, "open", datetime.now(UTC))
    mails = await asyncio.gather(*(stamp(ctx.session, f"mail {name}", time.time()) for name in ("ada", "bob")))
    await ctx.signal("approve")
    return [first, *mails, await stamp(ctx.session, "close", datetime.now(UTC))]


@app.workflow
async def webhook(ctx: rekindle.Context) -> list[str]:
    payment = ctx.callback(int, web=True, prompt="How much?")
    link = await show(ctx, f"link {payment.path}")
    return [link, await charge(Order(ctx.session, await payment))]


@app.workflow(deterministic=False, on_orphan="pause")
async def claims(ctx: rekindle.Context) -> list[str]:
    """Waits in memory, so the next build rolls it back."""
    receipts = [await quote(ctx.session), await charge(Order(ctx.session, 900))]
    receipts.append(await ctx.step("reserve", perform, ctx.session, "reserve", compensate=undo))
    await ctx.signal("approve")
    return receipts


@app.workflow(deterministic=False, on_orphan="pause")
async def leftover(ctx: rekindle.Context) -> list[str]:
    """Is stored after its rollback and before its claim."""
    if ctx.incarnation == 1:
        await charge(Order(ctx.session, 900))
        raise RuntimeError("the plan is lost")
    await ctx.signal("approve")
    return [await charge(Order(ctx.session, 900))]


@app.workflow(deterministic=False, on_orphan="pause")
async def unsettled(ctx: rekindle.Context) -> list[str]:
    """Is stored during its step, which the next build must finish from the stored intent, and then compensate."""
    if is_held():
        await ctx.step("reserve", perform_and_hold, ctx.session, "reserve", idempotent=True, compensate=undo)
    return []


async def change_plan(ctx: rekindle.Context) -> list[str]:
    if ctx.incarnation == 1:
        await charge(Order(ctx.session, 900))
        raise RuntimeError("the plan is lost")
    receipts: list[str] = ctx.restored or [await show(ctx, "waive")]
    await ctx.signal("approve", about=receipts, state=receipts)
    return receipts


app.workflow(name="orphan", deterministic=False)(change_plan)
app.workflow(name="discrepancy", deterministic=False, on_orphan="pause")(change_plan)
