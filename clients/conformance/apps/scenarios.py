"""Implements in Python, and specifies, the test scenarios that every SDK must pass, such as messages, steps, retries and timers.

In `scenarios-LANGUAGE`, `main` plays the function that `scenario` names. `left` and `right` pass each payload on, and
`person` is external.
"""

import asyncio
from collections.abc import Awaitable, Callable
from datetime import timedelta
from typing import Any

from job import Job

import rekindle
from rekindle import Context

Scenario = Callable[[Context, Job], Awaitable[Any]]
SCENARIOS: dict[str, Scenario] = {}

app = rekindle.App("scenarios-python", "scenarios.scr", evict_after=0.1, max_restarts=3, cancel_grace=0.05, takeover=1)


@app.role("main", checkpoint_every=3)
async def main(ctx: Context, job: Job) -> Any:
    result = await SCENARIOS[job.scenario](ctx, job)
    if job.scenario != "signals":
        await ctx.send("left", "stop")
        await ctx.send("person", "bye")
    return result


@app.role("left")
async def left(ctx: Context, job: Job) -> None:
    while (message := await ctx.receive("main")).label == "ping":
        if job.scenario == "messages":
            job.crash_point("left")
        elif job.scenario == "skipped_receive":
            await ctx.signal("go")
        await ctx.send("right", "pass", message.payload)
    await ctx.send("right", "stop")


@app.role("right")
async def right(ctx: Context, job: Job) -> None:
    while (message := await ctx.receive()).label == "pass":
        await ctx.send("main", "pong", message.payload)
        if job.scenario == "messages":
            job.crash_point("right")


app.external("person")


def scenario(function: Scenario) -> None:
    SCENARIOS[function.__name__] = function


async def ring(ctx: Context, value: Any) -> Any:
    await ctx.send("left", "ping", value)
    return (await ctx.receive("right")).payload


@scenario
async def messages(ctx: Context, job: Job) -> Any:
    replies = [await ring(ctx, value) for value in job.value]
    job.crash_point("main")
    return replies


@scenario
async def binary(ctx: Context, job: Job) -> Any:
    data = bytes(range(256)) * 4096
    for _ in range(job.value):
        data = await ring(ctx, data)
    part = await ctx.step("slice", lambda: data[-300:])
    await ctx.output(part)
    job.crash_point("main")
    return part


@scenario
async def steps(ctx: Context, job: Job) -> Any:
    results = []
    for name in "ab":
        results.append(await ctx.step("effect", job.record, name))
        await ctx.output(name)
        job.crash_point(name)
    return results


@scenario
async def interrupted(ctx: Context, job: Job) -> Any:
    def effect(name: str) -> str:
        job.record(f"{name} {rekindle.idempotency_key()}")
        job.crash_point(name)
        return "ran"

    results = [await ctx.step("again", effect, "again", idempotent=True)]
    results.append(await ctx.step("asked", effect, "asked", unknown=lambda _: "looked up"))
    try:
        await ctx.step("bare", effect, "bare")
    except rekindle.OutcomeUnknown:
        results.append("unknown")
    return results


@scenario
async def retries(ctx: Context, job: Job) -> Any:
    def flaky() -> str:
        job.record(f"flaky {rekindle.idempotency_key()}")
        if job.first_time("one") or job.first_time("two"):
            raise ConnectionError("try again")
        return "done"

    def hopeless() -> None:
        job.record("hopeless")
        raise ConnectionError("no luck")

    results = [await ctx.step("flaky", flaky, retry=rekindle.Retry(initial=0.01))]
    try:
        await ctx.step("hopeless", hopeless, retry=rekindle.Retry(attempts=2, initial=0.01))
    except ConnectionError as error:
        results.append(str(error))
    try:
        await ctx.step("slow", job.wait_for, "never", timeout=0.05)
    except rekindle.StepTimeout:
        results.append("timeout")
    job.crash_point("main")
    return results


@scenario
async def timers(ctx: Context, job: Job) -> Any:
    before = ctx.now()
    await ctx.step("effect", job.record, "before")
    await ctx.sleep(job.value / 1000)
    job.crash_point("main")
    return (ctx.now() - before) // timedelta(milliseconds=1)


@scenario
async def determinism(ctx: Context, job: Job) -> Any:
    values = f"{ctx.uuid()} {ctx.uuid()} {ctx.random.random()} {ctx.now().timestamp()}"
    await ctx.step("effect", job.record, values)
    job.crash_point("main")
    return values


@scenario
async def signals(ctx: Context, job: Job) -> Any:
    await ctx.send("left", "stop")
    await ctx.send("person", "ask", job.value)
    try:
        message = await ctx.receive("person", timeout=0.05)
    except rekindle.Timeout:
        await ctx.step("effect", job.record, "reminded")
        message = await ctx.receive("person")
    job.crash_point("main")
    return message.payload


@scenario
async def checkpoints(ctx: Context, job: Job) -> Any:
    seen: list[str] = ctx.restored or []
    while len(seen) < 8:
        await ctx.checkpoint(seen)
        token = await ring(ctx, f"{ctx.uuid()} {ctx.random.random()}")
        await ctx.step("effect", job.record, token)
        await ctx.output(token)
        seen.append(token)
        if len(seen) in (2, 7):
            job.crash_point(str(len(seen)))
    return {"seen": seen, "restored": ctx.restored is not None}


@scenario
async def races(ctx: Context, job: Job) -> Any:
    order: list[str] = []

    async def effect(name: str, after: str) -> None:
        await job.wait_for(after)
        job.record(name)

    async def branch(name: str, after: str) -> None:
        await ctx.step(name, effect, name, after)
        order.append(name)
        job.first_time(name)

    job.first_time("start")
    deadline = asyncio.create_task(ctx.sleep("1h"))
    branches = asyncio.gather(branch("a", "c"), branch("b", "start"), branch("c", "b"))
    racers: list[asyncio.Future[Any]] = [deadline, branches]
    await asyncio.wait(racers, return_when=asyncio.FIRST_COMPLETED)
    deadline.cancel()
    await ring(ctx, order)
    job.crash_point("main")
    return order


@scenario
async def streams(ctx: Context, job: Job) -> Any:
    async def generate() -> None:
        await ctx.stream("token")
        if job.first_time("one"):
            raise ConnectionError("try again")

    await ctx.step("generate", generate, retry=rekindle.Retry(initial=0.01))
    await ctx.step("wait", job.wait_for, "finish", idempotent=True)


@scenario
async def saga(ctx: Context, job: Job) -> Any:
    def undo(name: str) -> None:
        job.record(f"undo {name}")
        job.crash_point("undo")

    for name in ("first", "second"):
        await ctx.step("effect", job.record, name, compensate=undo)
    job.crash_point("main")
    if job.value == "fail":
        raise rekindle.TerminalError("out of stock")
    try:
        await ctx.sleep("1d")
    finally:
        await ctx.step("cleanup", job.record, "cleanup")


@scenario
async def stuck(ctx: Context, job: Job) -> Any:
    async def wait(name: str) -> str:
        job.record(name)
        await job.wait_for(name)
        return f"undo {name}"

    async def fail() -> None:
        if job.value == "fail":
            await ctx.step("trigger", job.wait_for, "fail")
            raise rekindle.TerminalError("out of stock")

    try:
        await asyncio.gather(
            ctx.step("slow", wait, "slow", compensate=job.record), ctx.step("hung", wait, "hung"), fail()
        )
    finally:
        await ctx.step("cleanup", job.record, "cleanup")


@scenario
async def broken(ctx: Context, job: Job) -> Any:
    await ctx.step("effect", job.record, "once")
    if not (job.directory / "repaired").exists():
        raise RuntimeError("a bug")
    return "repaired"


@scenario
async def skipped_receive(ctx: Context, job: Job) -> Any:
    await ctx.step("effect", job.record, "first")
    await ctx.send("left", "ping", 1)
    if not job.first_time("started"):
        await ctx.step("stray", job.record, "stray")
    return (await ctx.receive("right")).payload


@scenario
async def violation(ctx: Context, job: Job) -> Any:
    await ctx.send("left", "shout")
