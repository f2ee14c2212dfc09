"""The app of the flow and fairness checks. Its steps append to the file `LEDGER`, which stands for the provider."""

import asyncio
import os
import time

import rekindle

SHARED_SLOTS = 50

app = rekindle.App("keyed")
app.limit("provider", rate=f"{os.environ['RATE']}/s", burst=int(os.environ["BURST"]))


def record(kind: str, order: list[int]) -> None:
    with open(os.environ["LEDGER"], "a") as file:
        file.write(f"{kind} {order[0]} {order[1]} {time.monotonic()}\n")


@rekindle.step(idempotent=True, limit="provider")
async def charge(order: list[int]) -> None:
    record("charge", order)
    # A kill in this pause makes the step run again, with a new permit.
    await asyncio.sleep(0.02)


@rekindle.step(idempotent=True)
async def ship(order: list[int]) -> None:
    record("ship", order)


@app.workflow(max_concurrent_per_key=1)
async def serial(ctx: rekindle.Context, order: list[int]) -> None:
    """`order` is the customer's number, and the order's number among those of that customer."""
    await charge(order)
    await ship(order)


@app.workflow(max_concurrent=SHARED_SLOTS)
async def shared(ctx: rekindle.Context, order: list[int]) -> None:
    """Only the turns of the keys keep one customer from taking every slot."""
    await charge(order)
