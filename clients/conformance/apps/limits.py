"""A test app for flow control: concurrency limits on sessions and steps, and priorities.

It runs one session at a time per key, and one step at a time per directory. The first letter of a child's name is its
key, and a final `!` gives it priority 1.
"""

import asyncio
from dataclasses import replace

from job import Job

import rekindle
from rekindle import Context

app = rekindle.App("limits-python", protocol="limits.scr", max_concurrent_per_key=1, evict_after="100ms", takeover=1)
app.limit("provider", rate="100/s", concurrent=1)


@rekindle.step(idempotent=True, limit="provider", limit_key=lambda job: job.directory)
async def charge(job: Job) -> None:
    job.crash_point("charge")
    job.record(f"start {job.value}")
    await job.wait_for("open")
    job.record(f"end {job.value}")


@app.role("main")
async def main(ctx: Context, job: Job) -> None:
    if job.scenario == "parent":
        calls = [
            ctx.call(app, replace(job, scenario="order", value=name), key=name[0], priority=int(name.endswith("!")))
            for name in job.value
        ]
        await asyncio.gather(*calls)
    else:
        await charge(job)
    await ctx.send("person", "bye")


app.external("person")
