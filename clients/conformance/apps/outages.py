"""A test app whose order steps keep running while servers restart or connections fail.

It runs on attached workers of each SDK; in Rust it is part of `served.rs`. An order is one step, which waits for a
file. `test_outages.py` meanwhile restarts servers, and resets, slows or partitions connections. `OUTAGE_ORDERS=500`
runs it at full size.
"""

import asyncio
import contextlib
import ctypes
import os
import time
from pathlib import Path
from typing import Any

import rekindle

app = rekindle.App("outages", takeover=os.environ.get("TAKEOVER"))
Order = dict[str, Any]


def note(event: str, order: Order) -> None:
    with open("effects", "a") as effects:
        effects.write(f"{event} {order['id']} {os.getpid()} {rekindle.idempotency_key()}\n")


def charge(order: Order) -> str:
    note("began", order)
    # Unlike `time.sleep`, this holds the GIL.
    ctypes.PyDLL(None).sleep(order.get("blocks", 0))
    time.sleep(order.get("seconds", 0))
    while not Path(order["gate"]).exists():
        time.sleep(0.1)
    note("charged", order)
    return "x" * int(order.get("bytes", 1))


def find(order: Order) -> str:
    if f"charged {order['id']} " not in Path("effects").read_text():
        raise rekindle.NotExecuted
    return "x"


def refund(_receipt: str, order: Order) -> None:
    note("refunded", order)


async def talk(ctx: rekindle.Context, order: Order) -> str:
    await ctx.stream("before")
    note("began", order)
    await asyncio.sleep(order.get("seconds", 0))
    while not os.access(order["gate"], os.F_OK):
        await asyncio.sleep(0.1)
    await ctx.stream("after")
    note("charged", order)
    return "x"


OPTIONS: dict[str, dict[str, Any]] = {
    "once": {},
    "late": {},
    "lookup": {"unknown": find},
    "reversible": {"unknown": find, "compensate": refund},
    "idempotent": {"idempotent": True},
}


@app.workflow
async def order(ctx: rekindle.Context, order: Order) -> int:
    if order["kind"] == "late":
        with contextlib.suppress(rekindle.StepTimeout):
            await ctx.step("hold", charge, order | {"gate": "late"}, idempotent=True, compensate=refund, timeout=0.5)
    if order["kind"] == "stream":
        return len(await ctx.step("charge", talk, ctx, order))
    if order["kind"] == "readonly":
        return len(await rekindle.step(readonly=True)(charge)(order))
    return len(await ctx.step("charge", charge, order, **OPTIONS[order["kind"]]))
