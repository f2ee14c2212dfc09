"""A test app for role families, child sessions, and the branches that the runtime takes, such as `on failure`.

It has a multicast, a pool with an `on failure` branch, a deadline and two child sessions.
"""

from dataclasses import replace
from typing import Any

from job import Job

import rekindle
from rekindle import Context

app = rekindle.App("families-python", protocol="families.scr")


@app.role("main")
async def main(ctx: Context, job: Job) -> Any:
    await ctx.send("member[*]", "question", 10)
    answers = [message.payload for message in await ctx.gather("member")]
    job.crash_point("gathered")
    await ctx.dispatch("member", job.value)
    rows = (await ctx.receive("sink")).payload
    await ctx.send("person", "ask")
    decision = (await ctx.receive("person")).label

    child = await ctx.call("scenarios-python", replace(job, scenario="steps", crash="none"), key="steps")
    doomed = await ctx.start("scenarios-python", replace(job, scenario="saga", crash="none", value="fail"), key="saga")
    job.crash_point("started")
    try:
        reason = await doomed.result()
    except rekindle.SessionFailed as error:
        reason = error.reason
    return {"answers": answers, "rows": rows, "decision": decision, "child": child, "doomed": [doomed.id, reason]}


@app.role("member", count=2)
async def member(ctx: Context, job: Job) -> None:
    question = (await ctx.receive("main")).payload
    if ctx.index == 2:
        job.crash_point("member")
    if ctx.recovery is not None:
        job.first_time(f"recovered-{ctx.recovery.reason}")
    await ctx.send("main", "answer", [question * ctx.index, ctx.size()])
    while (message := await ctx.receive("main")).label == "item":
        row = await ctx.step("effect", job.record, message.payload)
        if row == "poison":
            raise RuntimeError("poisoned")
        await ctx.send("sink", "row", row)
        await ctx.send("main", "ready")
    await ctx.send("sink", "stop")


@app.role("sink")
async def sink(ctx: Context, job: Job) -> None:
    rows = []
    async for message in ctx.collect("member"):
        if message.label == "row":
            rows.append(message.payload)
            job.crash_point("sink")
        elif message.label == "failed":
            rows.append(f"failed {message.payload['message']['payload']}")
    await ctx.send("main", "rows", sorted(rows))


app.external("person")
