"""The Python app whose revision and sessions are stored in the data directories.

Each step appends a line to `effects` in $COMPAT_DIR. The step that the input names as `held` does not return while `hold` exists there.
"""

import json
import logging
import os
import time
from pathlib import Path
from typing import Any

import rekindle

ITEMS = 3
CENTURY = "36500d"

app = rekindle.App("orders", protocol="orders.scr", keep=CENTURY, evict_after="100ms")
app.external("clerk")


def perform(session: str, step: str, held: str | None = None) -> str:
    directory = Path(os.environ["COMPAT_DIR"])
    with open(directory / "effects", "a") as effects:
        effects.write(json.dumps([session, step, rekindle.idempotency_key()]) + "\n")
    while step == held and (directory / "hold").exists():
        time.sleep(0.05)
    return f"{session} {step}"


def look_up(session: str, step: str, held: str | None) -> str:
    perform(session, f"look up {step}")
    return f"{session} {step}"


def refund(receipt: str) -> None:
    session, _, step = receipt.partition(" ")
    perform(session, f"refund {step}")


@app.role("shop", checkpoint_every=1)
async def shop(ctx: rekindle.Context, order: dict[str, Any]) -> list[str]:
    receipts: list[str] = [] if ctx.restored is None else ctx.restored
    while len(receipts) < ITEMS:
        await ctx.checkpoint(receipts)
        await ctx.send("bank", "charge", len(receipts))
        receipts.append((await ctx.receive("bank", str)).payload.partition("#")[0])
        await ctx.output(receipts[-1])
    await ctx.send("bank", "close")
    await ctx.sleep("10ms")
    await ctx.step("ship", perform, ctx.session, "ship", order.get("held"), idempotent=True)
    if order.get("child"):
        await ctx.call("orders", {})
    logging.info("shipped")
    await ctx.send("clerk", "review", ITEMS)
    if (await ctx.receive("clerk", timeout=CENTURY)).label == "reject":
        raise rekindle.TerminalError("rejected")
    return receipts


@app.role("bank")
async def bank(ctx: rekindle.Context, order: dict[str, Any]) -> None:
    while (request := await ctx.receive("shop")).label == "charge":
        step = f"charge {request.payload}"
        receipt = await ctx.step(
            "charge", perform, ctx.session, step, order.get("held"), unknown=look_up, compensate=refund
        )
        # The agent compares a replayed message with the original, so these values must not change.
        await ctx.send("shop", "paid", f"{receipt}#{ctx.uuid()} {ctx.random.random()} {ctx.now()}")
