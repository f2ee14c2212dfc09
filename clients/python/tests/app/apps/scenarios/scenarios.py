"""One app for the end-to-end tests. The input names the scenario that `main` plays."""

import asyncio
import logging
import os
import signal
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import rekindle

VERSION = 1
SCENARIOS = {}

app = rekindle.App("scenarios", protocol="scenarios.scr", evict_after=0.1, max_restarts=2)
app.external("person")


@dataclass
class Job:
    scenario: str
    directory: Path
    value: Any = None

    def record(self, line):
        with open(self.directory / "effects", "a") as file:
            file.write(f"{line}\n")
        return line

    def first_time(self, name):
        try:
            (self.directory / name).touch(exist_ok=False)
        except FileExistsError:
            return False
        return True

    def crash_once(self, name):
        if self.first_time(name):
            os.kill(os.getpid(), signal.SIGKILL)

    async def wait_for(self, name):
        while not (self.directory / name).exists():
            await asyncio.sleep(0.01)


@app.role("main", checkpoint_every=3)
async def main(ctx, job: Job):
    result = await SCENARIOS[job.scenario](ctx, job)
    await ctx.send("echo", "stop")
    if job.scenario != "question":
        await ctx.send("person", "bye")
        return result
    await ctx.send("person", "ask", job.value)
    return [result, VERSION, (await ctx.receive("person")).payload]


@app.role("echo")
async def echo(ctx):
    while (message := await ctx.receive("main")).label == "ping":
        await ctx.send("main", "pong", message.payload)


def scenario(function):
    SCENARIOS[function.__name__] = function


async def ping(ctx, value):
    await ctx.send("echo", "ping", value)
    return (await ctx.receive("echo")).payload


@scenario
async def plain(ctx, job):
    logging.info("playing %s", job.value)
    return await ctx.step("effect", job.record, await ping(ctx, job.value))


@scenario
async def question(ctx, job):
    return await ctx.step("effect", job.record, "asked")


@scenario
async def arrays(ctx, job):
    import numpy

    array = numpy.arange(1 << 19)
    for _ in range(6):
        array = (await ping(ctx, {"array": array + 1}))["array"]
    return int(array.sum())


@scenario
async def crashing_loop(ctx, job):
    seen = ctx.restored or []
    while len(seen) < 10:
        await ctx.checkpoint(seen)
        values = (str(ctx.uuid()), str(ctx.now()))
        await ping(ctx, values)
        await asyncio.gather(*(ctx.step("effect", job.record, f"{len(seen)}{part}") for part in "ab"))
        await ctx.output(values)
        seen.append(values)
        if len(seen) in (2, 7):
            job.crash_once(f"crash-{len(seen)}")
    return [seen, ctx.restored is not None]


@scenario
async def interrupted(ctx, job):
    def effect(name):
        job.record(f"{name} {rekindle.idempotency_key()}")
        job.crash_once(name)
        return "ran"

    results = [await ctx.step("again", effect, "again", idempotent=True)]
    results.append(await ctx.step("asked", effect, "asked", unknown=lambda name: f"looked up {name}"))
    try:
        await ctx.step("bare", effect, "bare")
    except rekindle.OutcomeUnknown as error:
        results.append(error.code)
    return results


@scenario
async def retrying(ctx, job):
    async def flaky():
        await ctx.stream("token")
        if job.first_time("one") or job.first_time("two"):
            raise ConnectionError("try again")
        return "done"

    result = await ctx.step("flaky", flaky, retry=rekindle.Retry(on=ConnectionError, initial=0.01))
    await ctx.step("wait", job.wait_for, "finish", idempotent=True)
    return result


@scenario
async def sleeping(ctx, job):
    before = ctx.now()
    await ctx.step("effect", job.record, "before")
    await ctx.sleep(job.value)
    return [(ctx.now() - before).total_seconds(), ctx.incarnation]


@scenario
async def saga(ctx, job):
    def undo(name):
        if job.value == "stubborn" and not (job.directory / "repaired").exists():
            raise ConnectionError("cannot undo")
        job.record(f"undo {name}")
        if job.value == "crash":
            job.crash_once("crash")

    for name in ("first", "second"):
        await ctx.step("effect", job.record, name, compensate=undo)
    if job.value == "fail":
        raise rekindle.TerminalError("out of stock")
    try:
        await ctx.sleep("1d")
    finally:
        await ctx.step("cleanup", job.record, "cleanup")


@scenario
async def broken(ctx, job):
    await ctx.step("effect", job.record, "once")
    if not (job.directory / "repaired").exists():
        raise RuntimeError("a bug")
    return "repaired"


@scenario
async def unreachable(ctx, job):
    """One of two concurrent steps fails until the test repairs its cause. The value says whether it is idempotent."""

    async def call():
        job.record("call")
        (job.directory / "repaired").stat()

    async def slow():
        await job.wait_for("effects")
        await asyncio.sleep(0.05)

    await asyncio.gather(ctx.step("call", call, idempotent=job.value), ctx.step("slow", slow))
    return "reached"


@scenario
async def stateless(ctx, job):
    """Computes outside a step, so a replay repeats the work."""
    while True:
        await ctx.checkpoint()
        number = int(await ctx.step("count", count_rounds, job))
        await asyncio.sleep(0.11)
        job.record(number)
        if number == 3:
            return job.crash_once("crash")


def count_rounds(job):
    return len((job.directory / "effects").read_text().splitlines())


@scenario
async def diverging(ctx, job):
    def undo(name):
        job.record(f"undo {name}")

    await ctx.step("early", job.record, "early", compensate=undo)
    await ping(ctx, ctx.incarnation)
    await ctx.step("late", job.record, "late", compensate=undo)
    job.crash_once("crash")


@scenario
async def crowd(ctx, job):
    await ctx.step("wait", job.wait_for, "go", idempotent=True)
    if job.value == "culprit":
        os.kill(os.getpid(), signal.SIGSEGV)
    return await ping(ctx, job.value)


@scenario
async def racing(ctx, job):
    """Abandons a timer in each round, and reports which branch won."""
    for number in range(ctx.restored or 0, 8):
        await ctx.checkpoint(number)
        finished = []

        async def branch(name, finished=finished):
            pause = rekindle.step(name=name, varies=["delay"])(asyncio.sleep)
            await pause(0.005 * (ctx.incarnation + len(name) * 7 % 3))
            finished.append(name)

        deadline = asyncio.create_task(ctx.sleep("1h"))
        branches = asyncio.gather(branch("a"), branch("bb"), branch("ccc"))
        await asyncio.wait([deadline, branches], return_when=asyncio.FIRST_COMPLETED)
        deadline.cancel()
        await ctx.output(await ping(ctx, finished))
        if number in (1, 4) and job.first_time(f"error-{number}"):
            raise RuntimeError("transient")
    return ctx.restored


@scenario
async def busy(ctx, job):
    """Is in a step, or between its attempts, when the test acts."""

    async def effect():
        job.record("started")
        if job.value == "backoff":
            raise ConnectionError
        await job.wait_for("finish")
        return "undone"

    await ctx.step("effect", effect, retry=rekindle.Retry(initial="1h", max="1h"), compensate=job.record)
    await ctx.sleep("1d")


@scenario
async def faulty(ctx, job):
    if job.value == "label":
        await ctx.send("echo", "shout")
    await ping(ctx, ctx.incarnation)
    job.crash_once("crash")
