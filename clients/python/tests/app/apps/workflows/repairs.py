"""Workflows that operators repair. Every step appends its name, its value and its idempotency key to `effects`."""

import contextlib
import time
from dataclasses import dataclass
from pathlib import Path

import rekindle

app = rekindle.App("repairs", max_restarts=1)


@dataclass
class Rate:
    percent: int


def act(directory: str, name: str, value: object = "-") -> None:
    """Raises after its effect while the file `NAME.ERROR` exists."""
    with open(f"{directory}/effects", "a") as file:
        print(name, value, rekindle.idempotency_key(), file=file)
    for kind, error in (("reset", ConnectionError), ("unsure", rekindle.OutcomeUnknown)):
        if Path(directory, f"{name}.{kind}").exists():
            raise error(f"no answer to {name}")


@rekindle.step(readonly=True)
def rate(directory: str) -> Rate:
    act(directory, "rate")
    return Rate(90)


@rekindle.step(idempotent=True)
def charge(directory: str, cents: int) -> int:
    act(directory, "charge", cents)
    return cents


def release(seat: str, directory: str) -> None:
    act(directory, "release", seat)


@rekindle.step(idempotent=True, compensate=release)
def book(directory: str) -> str:
    act(directory, "book")
    return "1A"


@rekindle.step(idempotent=True)
def unlock(directory: str) -> None:
    act(directory, "unlock")


@app.workflow
async def bill(ctx: rekindle.Context, directory: str) -> int:
    cents = 100 + (await rate(directory)).percent
    try:
        cents = await charge(directory, cents)
    except rekindle.OutcomeUnknown:
        cents = 0
    await ctx.signal("go", about=cents)
    return cents


@app.workflow
async def announce(ctx: rekindle.Context, directory: str) -> None:
    await ctx.output((await rate(directory)).percent)
    await ctx.signal("go", about="sent")


@app.workflow
async def travel(ctx: rekindle.Context, directory: str) -> None:
    try:
        seat = await book(directory)
    except rekindle.OutcomeUnknown:
        seat = "none"
    await ctx.signal("go", about=seat)


def refund(cents: int, directory: str, _: int) -> None:
    act(directory, "refund", cents)


@rekindle.step(idempotent=True, compensate=refund)
def deposit(directory: str, cents: int) -> int:
    act(directory, "deposit", cents)
    return cents


@app.workflow
async def rent(ctx: rekindle.Context, directory: str) -> None:
    percent = (await rate(directory)).percent
    with contextlib.suppress(rekindle.OutcomeUnknown):
        await deposit(directory, percent)
    await ctx.signal("go", about=percent)


@app.workflow(deterministic=False)
async def guess(ctx: rekindle.Context, directory: str) -> int:
    percent = (await rate(directory)).percent
    if Path(directory, "crash").exists():
        Path(directory, "crash").unlink()
        raise ValueError("a crash")
    await ctx.signal("go", about=percent)
    return percent


@app.workflow
async def locked(ctx: rekindle.Context, directory: str) -> int:
    try:
        return await charge(directory, 100)
    finally:
        await unlock(directory)


@app.workflow
async def watched(ctx: rekindle.Context, directory: str) -> int:
    try:
        return await charge(directory, 100)
    finally:
        await rate(directory)


@app.workflow
async def leaf(ctx: rekindle.Context, percent: int) -> None:
    pass


@app.workflow
async def parent(ctx: rekindle.Context, directory: str) -> None:
    percent = (await rate(directory)).percent
    await ctx.call(leaf, percent)
    await ctx.signal("go", about=percent)


@dataclass
class Gated:
    """A trial that decodes it waits until the file exists."""

    gate: str = ""

    def __post_init__(self) -> None:
        while self.gate and not Path(self.gate).exists():
            Path(f"{self.gate}.reached").touch()
            time.sleep(0.05)


@app.workflow
async def overtaking(ctx: rekindle.Context, directory: str) -> str:
    gated = await ctx.step("look", Gated)
    await ctx.signal("go", about="before")
    await charge(directory, 100)
    await ctx.signal("go", about="after")
    return gated.gate


def pass_gate(directory: str, name: str) -> None:
    """Waits until the file `NAME-gate` exists."""
    Path(directory, f"{name}-reached").touch()
    while not Path(directory, f"{name}-gate").exists():
        time.sleep(0.05)


@rekindle.step(idempotent=True, timeout="100ms", compensate=lambda _, directory: pass_gate(directory, "refund"))
def slow_deposit(directory: str) -> str:
    pass_gate(directory, "deposit")
    return "receipt"


@app.workflow
async def impatient(ctx: rekindle.Context, directory: str) -> None:
    with contextlib.suppress(rekindle.StepTimeout):
        await slow_deposit(directory)
    await ctx.signal("go", about="gave up")


@app.workflow(checkpoint_every=1)
async def commute(ctx: rekindle.Context, directory: str) -> None:
    if ctx.restored is None:
        with contextlib.suppress(rekindle.OutcomeUnknown):
            await book(directory)
    await ctx.checkpoint("booked")
    await ctx.signal("go", about="booked")


@app.workflow
async def unkeyed(ctx: rekindle.Context, directory: str) -> None:
    await ctx.step("pay", act, directory, "pay")
