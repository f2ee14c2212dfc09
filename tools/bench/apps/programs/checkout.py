"""The app of the fault check. `PROTOCOL` selects one of two revisions, and `LEDGER` is the provider's directory."""

import asyncio
import os
from dataclasses import dataclass
from pathlib import Path

import rekindle

PROTOCOL = os.environ["PROTOCOL"]
LEDGER = Path(os.environ["LEDGER"])
QUOTES = PROTOCOL == "CheckoutWithQuote"

app = rekindle.App("checkout", protocol="protocols.scr", global_protocol=PROTOCOL)


@dataclass
class Order:
    number: int
    fate: str


def ledger_file(order: Order) -> Path:
    return LEDGER / str(order.number // 100)


def record(kind: str, order: Order, charge: str) -> None:
    with open(ledger_file(order), "a") as file:
        file.write(f"{kind} {order.number} {charge}\n")


async def charge_by_key(order: Order) -> str:
    """A provider that charges once per idempotency key."""
    return await charge_as(order, rekindle.idempotency_key())


async def charge_each_time(order: Order) -> str:
    """A provider without idempotency keys: each call is a new charge."""
    return await charge_as(order, os.urandom(16).hex())


async def charge_as(order: Order, charge: str) -> str:
    record("charge", order, charge)
    # A kill in this pause finds the card charged and the outcome unrecorded.
    await asyncio.sleep(0.005)
    return charge


async def look_up_or_charge(order: Order) -> str:
    lines = ledger_file(order).read_text().splitlines() if ledger_file(order).exists() else []
    found = [line.split()[2] for line in lines if line.startswith(f"charge {order.number} ")]
    return found[0] if found else await charge_each_time(order)


async def refund(charge: str, order: Order) -> None:
    record("refund", order, charge)


@app.role()
async def shop(ctx: rekindle.Context, order: Order) -> dict[str, object]:
    if QUOTES:
        await ctx.send("bank", "quote", order)
        await ctx.receive("bank")
    await ctx.send("bank", "charge", order)
    reply = await ctx.receive("bank")
    if order.fate == "out of stock":
        raise rekindle.TerminalError("out of stock")
    if order.fate == "cancelled":
        await ctx.sleep("1h")
    return {"number": order.number, "charge": reply.payload, "protocol": PROTOCOL}


@app.role()
async def bank(ctx: rekindle.Context) -> None:
    if QUOTES:
        await ctx.receive("shop")
        await ctx.send("shop", "fee", 1)
    order = (await ctx.receive("shop", Order)).payload
    if order.fate == "declined":
        return await ctx.send("shop", "declined")
    if order.number % 2:
        charge = await ctx.step("charge", charge_by_key, order, idempotent=True, compensate=refund)
    else:
        charge = await ctx.step("charge", charge_each_time, order, unknown=look_up_or_charge, compensate=refund)
    await ctx.send("shop", "paid", charge)
