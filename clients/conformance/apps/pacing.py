"""Test workflows whose steps choose their own retry delay, and whose children inherit their parent's priority.

Here, the step of `throttled` asks for each delay in `value` once, in milliseconds. The scenario `policy` gives it two
attempts. `heir` and `plain` return the priorities of their descendants; only `plain` does not inherit them.
`labelling` returns the labels that its child, that child's step and it itself read.
"""

import time

from job import Job

import rekindle
from rekindle import Context

app = rekindle.App("pacing-python", evict_after="100ms", inherit_priority=True)


def fetch(job: Job) -> str:
    job.record(f"{rekindle.idempotency_key()} {time.time() * 1000}")
    for number, delay_ms in enumerate(job.value):
        if job.first_time(f"refusal-{number}"):
            raise rekindle.RetryAfter(delay_ms / 1000, "rate limit")
    return "fetched"


@app.workflow
async def throttled(ctx: Context, job: Job) -> str:
    retry = rekindle.Retry(on=OSError, attempts=2, initial="1h", max="1h") if job.scenario == "policy" else None
    try:
        return await ctx.step("fetch", fetch, job, retry=retry)
    except rekindle.RetryAfter as error:
        return str(error)


def identity(job: Job) -> Job:
    return job


@app.workflow
async def refunded(ctx: Context, job: Job) -> None:
    await ctx.step("charge", identity, job, compensate=fetch)
    raise rekindle.TerminalError("declined")


@app.workflow
async def scheduled(ctx: Context) -> int | None:
    return None if ctx.scheduled_at is None else int(ctx.scheduled_at.timestamp())


@app.workflow
async def leaf(ctx: Context) -> int:
    return ctx.priority


@app.workflow
async def heir(ctx: Context) -> list[int]:
    return [await ctx.call(leaf), await ctx.call(leaf, priority=0), *await ctx.call(plain)]


@app.workflow
async def labelled(ctx: Context) -> list[dict[str, str]]:
    return [ctx.labels, await ctx.step("read", rekindle.labels)]


@app.workflow
async def labelling(ctx: Context) -> list[dict[str, str]]:
    ctx.label("stage", "late")
    await ctx.call(leaf, key="inherits")
    return [*await ctx.call(labelled, key="overrides", labels={"plan": "paid"}, fair_key="own"), ctx.labels]


@app.workflow(inherit_priority=False)
async def plain(ctx: Context) -> list[int]:
    return [await ctx.call(leaf), await ctx.call(leaf, priority=ctx.priority + 1)]
