"""`main` plays the scenario that the input names. Files in the input's directory record effects and release waits."""

import asyncio
import logging
import os
import signal
import threading
import time
from pathlib import Path

import rekindle

app = rekindle.App(
    "faults",
    protocol="faults.scr",
    processes=1,
    max_restarts=2,
    evict_after="50ms",
    abort_timeout=os.environ.get("ABORT_TIMEOUT", "120s"),
    stall_timeout=os.environ.get("STALL_TIMEOUT"),
)
app.external("user")


def note(directory, line):
    with open(f"{directory}/notes", "a") as file:
        file.write(f"{line}\n")


def first(directory, name):
    path = Path(directory, name)
    return not path.exists() and not path.touch()


def wait_for_release(directory):
    note(directory, f"waiting {os.getpid()}")
    while not Path(directory, "release").exists():
        time.sleep(0.01)


def undo(_result, directory):
    note(directory, "undo")


async def ask(ctx):
    await ctx.send("user", "ask")
    await ctx.receive("user")


async def slow_step(ctx, directory):
    await ctx.step("work", wait_for_release, directory)


async def blocking_role(ctx, directory):
    wait_for_release(directory)


async def blocking_once(ctx, directory):
    if first(directory, "blocked"):
        wait_for_release(directory)


async def blocking_step(ctx, directory):
    async def block():
        if rekindle.step_attempt() == 1:
            wait_for_release(directory)
        return rekindle.step_attempt()

    return await ctx.step("block", block, timeout=1, retry=rekindle.Retry(attempts=2, initial=0))


async def logs(ctx, directory):
    await ctx.send("user", "ask")
    logging.warning("before the wait")
    await ctx.receive("user")
    logging.warning("after the wait")


async def late_question(ctx, directory):
    await slow_step(ctx, directory)
    await ask(ctx)


async def failing_step(ctx, directory):
    def fail():
        note(directory, "attempt")
        raise ConnectionError("down")

    await ctx.step("fail", fail, idempotent=True, retry=rekindle.Retry(attempts=2, initial=0))


def book_late(directory):
    wait_for_release(directory)
    note(directory, key := rekindle.idempotency_key())
    return key


async def late_success(ctx, directory):
    timeout = "1h" if Path(directory, "release").exists() else 0.01
    return await ctx.step("book", book_late, directory, idempotent=True, timeout=timeout, compensate=undo)


async def late_success_and_crash(ctx, directory):
    try:
        await late_success(ctx, directory)
    except rekindle.StepTimeout:
        if first(directory, "crashed"):
            raise RuntimeError("unrelated") from None


async def renamed_step(ctx, directory):
    def charge():
        note(directory, "charge")
        if first(directory, "killed"):
            os.kill(os.getpid(), signal.SIGKILL)

    await ctx.step("charge" if first(directory, "named") else "renamed", charge)


async def failing_lookup(ctx, directory):
    def charge():
        note(directory, "charge")
        if first(directory, "killed"):
            os.kill(os.getpid(), signal.SIGKILL)

    def lookup():
        if not Path(directory, "release").exists():
            raise ConnectionError("no answer")
        return "found"

    return await ctx.step("charge", charge, unknown=lookup)


async def cancelled_call(ctx, directory):
    await ctx.send("user", "ask")
    winner = "call"
    try:
        await asyncio.wait_for(ctx.receive("user"), 0.2)
    except asyncio.TimeoutError:
        note(directory, winner := "timer")
        await ctx.receive("user")
    if first(directory, "crashed"):
        raise RuntimeError("unrelated")
    return winner


async def large_message(ctx, directory):
    await ctx.send("peer", "item", bytes(100_000) + os.urandom(16) + bytes(100_000))
    await ctx.receive("peer")
    await ask(ctx)


async def skipped_round(ctx, directory):
    await unsaved_compensation(ctx, directory)
    await ctx.send("peer", "book")
    return (await ctx.receive("peer")).label


async def unsaved_compensation(ctx, directory):
    lock = threading.Lock()
    await ctx.step("unsaved", len, directory, compensate=lambda _: lock.locked())


async def rounds(ctx, directory):
    number = ctx.restored or 0
    while True:
        await ctx.checkpoint(number)
        if Path(directory, "release").exists():
            return number
        note(directory, f"main {number}")
        await ctx.send("peer", "item", number)
        await ctx.receive("peer")
        number += 1


@app.role("main", checkpoint_every="1h")
async def main(ctx, job):
    result = await globals()[job["scenario"]](ctx, job["directory"])
    await ctx.send("peer", "stop")
    await ctx.send("user", "stop")
    return result


@app.role("peer", checkpoint_every="1h")
async def peer(ctx, job):
    while True:
        await ctx.checkpoint()
        message = await ctx.receive("main")
        if message.label == "stop":
            return
        if message.label == "book":
            await unsaved_compensation(ctx, job["directory"])
            await ctx.step("book", wait_for_release, job["directory"], compensate=undo)
            await ctx.send("main", "booked")
            continue
        if job["scenario"] == "rounds":
            note(job["directory"], f"peer {message.payload}")
            await asyncio.sleep(0.01)
        await ctx.send("main", "done")


@app.workflow(checkpoint_every=1)
async def overtaken(ctx, directory):
    if ctx.restored is None:
        racers = [asyncio.create_task(ctx.sleep(0.2)), asyncio.create_task(ctx.step("quick", len, directory))]
        await asyncio.wait(racers, return_when=asyncio.FIRST_COMPLETED)
        racers[0].cancel()
        await asyncio.wait(racers)
        time.sleep(0.6)
    await ctx.checkpoint(True)
    note(directory, ctx.now())
    await ctx.step("after", len, directory)
    if first(directory, "crashed"):
        raise RuntimeError("unrelated")
