"""An order whose tax rate comes from a file, so that a check can make a release bad and then good. Its provider is a file of lines."""

import os
from pathlib import Path

import rekindle

app = rekindle.App("taxed")


def _record(kind: str, key: str, cents: int) -> None:
    current = rekindle.current()
    assert current is not None
    with open(os.environ["LEDGER"], "a") as ledger:
        ledger.write(f"{current.session} {kind} {key} {cents}\n")


@rekindle.step(idempotent=True)
async def reserve() -> None:
    _record("reserve", rekindle.idempotency_key(), 0)


@rekindle.step(readonly=True)
async def tax(cents: int) -> int:
    return cents * int(Path(os.environ["RATE"]).read_text()) // 100


async def refund(receipt: str) -> None:
    _record("refund", receipt, 0)


@rekindle.step(idempotent=True, compensate=refund)
async def charge(cents: int) -> str:
    _record("charge", receipt := rekindle.idempotency_key(), cents)
    return receipt


@app.workflow
async def order(ctx: rekindle.Context, waits: bool) -> int:
    await reserve()
    total = 100 + await tax(100)
    await charge(total)
    if waits:
        await ctx.signal("shipped")
    return total
