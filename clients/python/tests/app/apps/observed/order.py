"""An order that has a retry, a crash, a timer, a child and an approval."""

import os
import signal
from dataclasses import dataclass, field

from telemetry import tracer

import rekindle

app = rekindle.App("order", protocol="observed.scr", global_protocol="Order", evict_after="100ms")
app.external("manager")


@dataclass
class Receipt:
    amount: int
    key: str = field(default="secret", repr=False)


def charge(customer: str, amount: int) -> Receipt:
    with tracer.start_as_current_span("POST /charges"):
        if rekindle.step_attempt() == 1:
            raise ConnectionError("the line is down")
        return Receipt(amount)


@rekindle.step(varies=["crashes"], unknown=lambda _: "found")
def book(crashes: bool) -> str:
    if crashes:
        os.kill(os.getpid(), signal.SIGKILL)
    return "booked"


def ship(customer: str) -> None:
    raise rekindle.TerminalError(f"no address for {customer}")


@app.role("shop")
async def shop(ctx, order: dict):
    await ctx.send("bank", "charge", order)
    await ctx.receive("bank")
    with tracer.start_as_current_span("price"):
        pass
    await ctx.sleep("10ms")
    label = await ctx.call("label", order["customer"])
    await ctx.send("manager", "review", order)
    if (await ctx.receive("manager")).label == "reject":
        await ctx.step("ship", ship, order["customer"])
    return label


@app.role("bank", hosting="process")
async def bank(ctx):
    order = (await ctx.receive("shop")).payload
    # With a delay, the session could be evicted, and the first incarnation would not reach the crash.
    retry = rekindle.Retry(initial=0)
    receipt = await ctx.step("charge", charge, order["customer"], amount=5, idempotent=True, retry=retry)
    with tracer.start_as_current_span("audit"):
        pass
    await book(ctx.incarnation == 1)
    await ctx.send("shop", "paid", receipt.amount)
