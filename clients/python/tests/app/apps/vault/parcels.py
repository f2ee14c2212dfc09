"""Workflows whose values are large enough for the blob store, and whose labels resemble the cluster's."""

import rekindle

app = rekindle.App("parcels")
LARGE_BYTES = 5 << 20


@rekindle.step(idempotent=True)
def inflate(text: str) -> str:
    return text * (LARGE_BYTES // len(text))


@app.workflow
async def large(ctx, text: str):
    return await inflate(text)


@app.workflow
async def waits(ctx, text: str):
    value = await inflate(text)
    await ctx.signal("go")
    return value[: len(text)]


@app.workflow
async def measure(ctx, text: str):
    return len(text)


@app.workflow
async def pupil(ctx, text: str):
    ctx.label("parent", "Ada Lovelace")
    return text


@app.workflow
async def enrol(ctx, text: str):
    return await ctx.call(pupil, text)
