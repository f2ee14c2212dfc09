"""Workflows for the schedules of clients."""

from dataclasses import dataclass
from decimal import Decimal

import rekindle

app = rekindle.App("digests")
app.schedule("0 0 29 2 *", name="leap", workflow="tick", max_late="1h")


@dataclass
class Invoice:
    customer: str
    amount: Decimal


@app.workflow
async def tick(ctx: rekindle.Context, text: str = "") -> tuple[str, str | None]:
    time = ctx.scheduled_at and ctx.scheduled_at.strftime("%Y-%m-%dT%H:%M:%SZ")
    await ctx.step("note", str, time)
    return text, await ctx.step("send", lambda time: time, time)


@app.workflow
async def parent(ctx: rekindle.Context) -> object:
    return await ctx.call(tick)


@app.workflow
async def bill(ctx: rekindle.Context, invoice: Invoice) -> str:
    return str(invoice.amount)


@app.workflow
async def wait(ctx: rekindle.Context) -> str:
    time = await ctx.step("note", str, ctx.scheduled_at)
    await ctx.signal("done")
    return time
