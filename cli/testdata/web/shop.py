"""An app for the web UI's tests. The input chooses what goes wrong, and its `note` appears in every kind of text."""

import asyncio
import contextlib
import logging
from typing import Any

import rekindle

app = rekindle.App("shop", max_concurrent=500, max_restarts=2)
app.external("manager")
app.schedule("0 3 29 2 *", timezone="Europe/Berlin", input={})
declined: set[str] = set()


def charge(order: dict[str, Any]) -> str:
    if order.get("flaky") and rekindle.idempotency_key() not in declined:
        declined.add(rekindle.idempotency_key())
        raise ConnectionError(f"no answer: {order.get('note')}")
    return "receipt"


async def notify(text: str) -> None:
    await asyncio.Event().wait()


@app.role("shop")
async def shop(ctx: rekindle.Context, order: dict[str, Any]) -> Any:
    if order.get("doubt"):
        with contextlib.suppress(rekindle.StepTimeout):
            await ctx.step("notify", notify, order["note"], timeout=0.01, unknown=bool)
    if order.get("fail"):
        raise rekindle.TerminalError(f"out of stock: {order.get('note')}")
    logging.info("ordering %s", order.get("note"))
    await ctx.step("reserve stock", bool, idempotent=True)
    await ctx.send("bank", "charge", order)
    await ctx.receive("bank")
    for part in range(1, order.get("outputs", 0) + 1):
        await ctx.output({"part": part, "note": order.get("note")})
    if not order.get("review"):
        return await ctx.send("manager", "skip")
    await ctx.send("manager", "review", order)
    answer = await ctx.receive("manager")
    await ctx.step("ship", bool, idempotent=True)
    return [answer.label, answer.payload]


@app.role("bank")
async def bank(ctx: rekindle.Context) -> None:
    order = (await ctx.receive("shop")).payload
    receipt = await ctx.step("charge card", charge, order, idempotent=True, retry=rekindle.Retry(initial=0.01))
    if ctx.incarnation <= order.get("crashes", 0):
        raise RuntimeError(f"the ledger is locked: {order.get('note')}")
    await ctx.step("book payment", bool, idempotent=True)
    await ctx.send("shop", "paid", receipt)
