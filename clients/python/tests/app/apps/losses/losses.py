"""Roles from which a rollback takes something that a client or an operator has seen."""

import asyncio
import contextlib
import os
import time
from pathlib import Path

import rekindle

app = rekindle.App("losses", on_orphan="pause", abort_timeout=0.05)
nondeterministic = app.workflow(deterministic=False)


def is_first(directory: Path, name: str) -> bool:
    existed = (directory / name).exists()
    (directory / name).touch()
    return not existed


def crash_once(directory: Path) -> None:
    if is_first(directory, "crashed"):
        raise ConnectionError("crash")


def record(directory: Path, what: str) -> None:
    with open(directory / "effects", "a") as file:
        file.write(f"{what} {rekindle.idempotency_key()}\n")


def cancel(_: None, directory: Path, what: str) -> None:
    record(directory, f"undo-{what}")


@rekindle.step(idempotent=True)
def charge(directory: Path, what: str) -> None:
    record(directory, what)


@rekindle.step(idempotent=True, compensate=cancel)
def book(directory: Path, what: str) -> None:
    record(directory, what)


@nondeterministic
async def detour(ctx: rekindle.Context, directory: Path) -> None:
    if not is_first(directory, "started") and is_first(directory, "strayed"):
        await charge(directory, "other")
    await asyncio.gather(charge(directory, "ada"), charge(directory, "bob"))
    crash_once(directory)


@nondeterministic
async def locking(ctx: rekindle.Context, directory: Path) -> None:
    await charge(directory, "lock")
    try:
        await ctx.signal("go")
    finally:
        await charge(directory, "unlock")


@app.workflow
async def straying(ctx: rekindle.Context, directory: Path) -> None:
    if is_first(directory, "started"):
        await book(directory, "seat")
        raise ConnectionError("crash")
    await ctx.signal("go")


@nondeterministic
async def waiting(ctx: rekindle.Context, directory: Path) -> None:
    await book(directory, "seat")
    await ctx.signal("go", about=(directory / "subject").read_text(), timeout="1d")


@nondeterministic
async def escalating(ctx: rekindle.Context, directory: Path) -> object:
    answer = await ctx.signal("approve", timeout=0.01, default="expired")
    await charge(directory, answer)
    await ctx.signal("go")
    crash_once(directory)
    return answer


def await_file(path: Path) -> None:
    while not path.exists():
        time.sleep(0.02)


def linger(directory: Path, what: str) -> None:
    """Acts under the key `what`. Its first run then waits for the test."""
    with open(directory / "effects", "a") as file:
        file.write(f"linger {what}\n")
    if is_first(directory, "lingering"):
        await_file(directory / "finish")


def release(_: None, directory: Path, what: str) -> None:
    record(directory, "release")


@nondeterministic
async def relocating(ctx: rekindle.Context, directory: Path) -> None:
    is_first(directory, "lingering")
    await ctx.checkpoint(reference := ctx.restored or str(ctx.uuid()))
    city = "rome" if is_first(directory, "started") else "oslo"
    await ctx.step("linger", linger, directory, f"{reference}/{city}", idempotent=True, compensate=release)
    crash_once(directory)


@app.workflow
async def insisting(ctx: rekindle.Context, directory: Path) -> None:
    reference = str(ctx.uuid())
    with contextlib.suppress(rekindle.StepTimeout):
        await ctx.step("linger", linger, directory, reference, idempotent=True, compensate=release, timeout=0.1)
    await ctx.signal("go")
    await ctx.step("linger", linger, directory, reference, idempotent=True, compensate=release)
    await charge(directory, "end")


@app.workflow(deterministic=False, abort_timeout="10m")
async def overrunning(ctx: rekindle.Context, directory: Path) -> None:
    timeout = await ctx.step("timeout", (directory / "hurry").exists, idempotent=True)
    with contextlib.suppress(rekindle.StepTimeout):
        await ctx.step("linger", linger, directory, "seat", compensate=release, timeout=0.1 if timeout else None)
    await ctx.signal("go")


POOL = rekindle.Protocol("""global protocol Pool(role lead, role hand[K]) { par i in hand { rec Next { choice at lead {
  item() from lead to hand[i]; ready(Id) from hand[i] to lead; continue Next; } or { stop() from lead to hand[i]; } } } }""")
delegating = app.add_protocol("delegating", POOL)


@app.workflow
async def errand(ctx: rekindle.Context, directory: str) -> str:
    await charge(Path(directory), "errand")
    await ctx.signal("go")
    return ctx.session


@delegating.role("lead", deterministic=False)
async def reassigning_lead(ctx: rekindle.Context, directory: Path) -> object:
    member = "hand[1]" if is_first(directory, "started") else "hand[2]"
    await ctx.send(member, "item")
    await ctx.signal("go")
    crash_once(directory)
    reply = await ctx.receive(member)
    await ctx.send("hand[*]", "stop")
    return reply.payload


@delegating.role("hand", count=2)
async def calling_hand(ctx: rekindle.Context, directory: str) -> None:
    while (await ctx.receive("lead")).label == "item":
        is_first(Path(directory), f"calling-{ctx.index}")
        await ctx.send("lead", "ready", await ctx.call(errand, directory))


PAIR = rekindle.Protocol("global protocol Pair(role sink, role source) { word(Word) from source to sink; }")
returning, drawing = app.add_protocol("returning", PAIR), app.add_protocol("drawing", PAIR)


@returning.role("sink", deterministic=False)
async def saving_sink(ctx: rekindle.Context, directory: Path) -> str:
    word: str | None = ctx.restored
    if word is None:
        word = str((await ctx.receive("source")).payload)
        await ctx.output(word)
    await ctx.signal("go", state=word)
    return word


@returning.role("source", on_divergence="rollback")
async def noisy_source(ctx: rekindle.Context) -> None:
    await ctx.send("sink", "word", os.urandom(8).hex())


@drawing.role("source", deterministic=False)
async def drawing_source(ctx: rekindle.Context, directory: Path) -> None:
    await ctx.send("sink", "word", str(ctx.uuid()))
    await book(directory, str(ctx.uuid()))
    await ctx.signal("go")
    crash_once(directory)


@drawing.role("sink")
async def charging_sink(ctx: rekindle.Context, directory: Path) -> None:
    await charge(directory, (await ctx.receive("source")).payload)


staggering = app.add_protocol("staggering", PAIR)


@staggering.role("source", deterministic=False)
async def booking_source(ctx: rekindle.Context, directory: Path) -> None:
    await book(directory, "seat")
    await ctx.send("sink", "word", str(ctx.uuid()))
    await ctx.signal("go")
    crash_once(directory)


@staggering.role("sink", deterministic=False)
async def hesitating_sink(ctx: rekindle.Context, directory: Path) -> None:
    if not is_first(directory, "started"):
        await ctx.signal("claim")
    await charge(directory, (await ctx.receive("source")).payload)
    if is_first(directory, "sunk"):
        raise ConnectionError("crash")


@app.workflow
async def moving(ctx: rekindle.Context, directory: Path) -> None:
    if not is_first(directory, "started"):
        is_first(directory, "replaying")
        await asyncio.to_thread(await_file, directory / "finish")
        # Gives the request time to reach the worker. The result must not depend on that.
        await asyncio.sleep(0.5)
    await ctx.checkpoint()
    await ctx.step("die", die_once, directory, idempotent=True, compensate=bool)


def die_once(directory: Path) -> None:
    if is_first(directory, "crashed"):
        os._exit(1)


@rekindle.step(idempotent=True, compensate=cancel, timeout=1)
def book_without_a_reply(directory: Path, what: str) -> None:
    if is_first(directory, "killed"):
        os._exit(1)
    if is_first(directory, "settled"):
        while not (directory / "reply").exists():
            time.sleep(0.1)
    record(directory, what)


@nondeterministic
async def unanswered(ctx: rekindle.Context, directory: Path) -> None:
    if is_first(directory, "started"):
        await book_without_a_reply(directory, "room")


def cancel_at_second_attempt(_: None, directory: Path, what: str) -> None:
    crash_once(directory)
    record(directory, f"undo-{what}")


@nondeterministic
async def failing(ctx: rekindle.Context, directory: Path) -> None:
    try:
        await ctx.step("book", record, directory, "room", idempotent=True, compensate=cancel_at_second_attempt)
        raise rekindle.TerminalError("no payment")
    finally:
        await charge(directory, f"fee {time.time_ns()}")
