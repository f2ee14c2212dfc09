"""The app of the rollout check. Each release is a worker with another `RELEASE`."""

import os

import rekindle

app = rekindle.App("subscription", evict_after=0.05)


@rekindle.step(idempotent=True)
async def charge(amount: int) -> int:
    return amount


@app.workflow
async def subscription(ctx: rekindle.Context, waits: bool) -> str:
    await charge(10)
    if waits:
        await ctx.signal("end")
    return os.environ["RELEASE"]
