"""Test workflows that are stopped, as by a cancellation, during a sleep, a step or their cleanup.

The workflow `play` reserves a seat, whose compensation names the recorded argument, and then plays a scenario. The test
cancels it at the effect `waiting`. The step `unlock` waits for the file `open`, and fails once. In each scenario, the
stop finds:

* `cleanup`, `failed_cleanup`: a sleep. `unlock` is the cleanup, and in the second scenario fails permanently.
* `running_step`: a step with a compensation, which succeeds once it sees the stop.
* `under_way`: the cleanup itself.
* `equal_call`: a step that the cleanup calls again.
* `finished_branch`: a step beside one that has finished.
* `parent`: a child that plays `cleanup`.
* `loop`: a sleep, after which the role catches every error. Python has no lasting stop, and omits it.

In `failing_child`, which is not cancelled, a child plays `fail`. In `withdrawn_wait`, only the run that crashes
withdraws a wait. Another open wait keeps it from saving a checkpoint. In `failed_block` and `settled_block`, a
reservation runs beside a step that fails, and the role returns. Only the second takes the result. Rust omits both.

`stops.rs` adds scenarios for Rust's futures, each with a test that is named after its rule. Those that are not
cancelled drop a future at the signal `drop`.
"""

import asyncio
import contextlib
import dataclasses

from job import Job

import rekindle

app = rekindle.App("stops-python", cancel_grace="1h", evict_after=0)


@rekindle.step
def note(job: Job, text: str) -> None:
    job.record(text)


@rekindle.step(readonly=True)
def wait(job: Job) -> None:
    job.record("waiting")


def release(_result: None, job: Job, seat: str) -> None:
    job.record(f"release-{seat}")


@rekindle.step(compensate=release)
def reserve(job: Job, seat: str) -> None:
    job.record(f"reserve-{seat}")


@rekindle.step(compensate=release)
async def book(job: Job, seat: str) -> None:
    job.record("waiting")
    while not rekindle.step_cancelled():
        await asyncio.sleep(0.01)
    job.record(f"book-{seat}")


@rekindle.step
async def pay(job: Job) -> None:
    job.record("waiting")
    await job.wait_for("open")
    job.record("pay")


@rekindle.step(idempotent=True, retry=rekindle.Retry(attempts=2, initial=0.001))
async def unlock(job: Job) -> None:
    if job.scenario == "under_way" and job.first_time("waiting"):
        job.record("waiting")
    await job.wait_for("open")
    job.crash_point("unlock")
    if job.scenario == "failed_cleanup":
        raise rekindle.TerminalError("jammed")
    if job.first_time("refused"):
        raise RuntimeError("busy")
    job.record("unlock")


@rekindle.step
def refuse() -> None:
    raise rekindle.TerminalError("sold out")


@rekindle.step
def opens(job: Job) -> None:
    job.first_time("open")


@app.workflow
async def play(ctx: rekindle.Context, job: Job) -> None:
    await reserve(job, "a")
    if job.scenario == "fail":
        raise rekindle.TerminalError("refused")
    if job.scenario == "failing_child":
        await ctx.call(play, dataclasses.replace(job, scenario="fail"))
    elif job.scenario == "under_way":
        await ctx.cleanup(unlock(job))
        await ctx.sleep("1h")
    elif job.scenario == "equal_call":
        try:
            await pay(job)
        finally:
            await ctx.cleanup(asyncio.gather(pay(job), opens(job)))
    elif job.scenario == "finished_branch":
        await asyncio.wait([asyncio.ensure_future(call) for call in (note(job, "flight"), pay(job))])
    elif job.scenario in ("failed_block", "settled_block"):
        with contextlib.suppress(rekindle.TerminalError):
            await asyncio.gather(reserve(job, "b"), refuse(), return_exceptions=job.scenario == "settled_block")
    elif job.scenario == "withdrawn_wait":
        waiting, _ = (asyncio.ensure_future(ctx.signal(name)) for name in ("drop", "never"))
        await ctx.signal("crash")
        if not (job.directory / "crash-withdrawn").exists():
            waiting.cancel()
            await asyncio.wait([waiting])
            await ctx.checkpoint()
            job.crash_point("withdrawn")
        await waiting
        await note(job, "approved")
    elif job.scenario == "parent":
        try:
            await ctx.call(play, dataclasses.replace(job, scenario="cleanup"))
        finally:
            await ctx.cleanup(note(job, "parent"))
    else:
        try:
            await (book(job, "b") if job.scenario == "running_step" else wait(job))
            await ctx.sleep("1h")
        finally:
            await ctx.cleanup(unlock(job))
