"""Workflows that return, are cancelled or get called back at awkward moments."""

import asyncio
import contextlib
import hmac
import time
from dataclasses import dataclass, field
from pathlib import Path

import rekindle

app = rekindle.App("edges", processes=1, evict_after="100ms", cancel_grace="100ms")
app.limit("table", concurrent=1)


@dataclass
class Payment:
    cents: int
    payer: str = ""
    tags: list[str] = field(default_factory=list)


async def note(path: str, text: object) -> None:
    with Path(path).open("a") as file:
        file.write(f"{text}\n")


def hold(directory: str) -> None:
    Path(directory, "began").touch()
    while not Path(directory, "release").exists():
        if rekindle.step_cancelled():
            Path(directory, "told").touch()
        time.sleep(0.01)


@app.workflow
async def inbox(ctx: rekindle.Context, path: str) -> None:
    while (event := await ctx.signal("event", int, timeout=0)) is not None:
        await ctx.step("handle", note, path, event)


@app.workflow
async def racing(ctx: rekindle.Context, path: str) -> None:
    event = asyncio.ensure_future(ctx.signal("event", int))
    await event
    while event.done():
        await ctx.step("handle", note, path, event.result())
        event = asyncio.ensure_future(ctx.signal("event", int))
        await asyncio.wait([event, asyncio.ensure_future(ctx.sleep(0.001))], return_when=asyncio.FIRST_COMPLETED)


@app.workflow
async def once(ctx: rekindle.Context, directory: str) -> int:
    event = await ctx.signal("event", int)
    await ctx.step("hold", hold, directory)
    return event


@app.workflow(max_concurrent_per_key=1)
async def load(ctx: rekindle.Context, directory: str) -> None:
    step = asyncio.ensure_future(ctx.step("hold", hold, directory, limit="table"))
    await asyncio.wait([step, asyncio.ensure_future(ctx.signal("fail"))], return_when=asyncio.FIRST_COMPLETED)
    if not step.done():
        raise rekindle.TerminalError("told to fail")


@app.workflow(max_concurrent_per_key=1, abort_timeout="1s")
async def endless(ctx: rekindle.Context, directory: str | None) -> None:
    if directory is not None:
        await ctx.step("hold", hold, directory)


async def time_out(ctx: rekindle.Context, directory: str) -> None:
    with contextlib.suppress(TimeoutError):
        await ctx.step("hold", hold, directory, limit="table", timeout=0.05)


@app.workflow(abort_timeout="1h", evict_after="1ms")
async def hasty(ctx: rekindle.Context, directory: str) -> None:
    await time_out(ctx, directory)
    await ctx.signal("never")


@app.workflow(abort_timeout="1s")
async def persistent(ctx: rekindle.Context, directory: str) -> int:
    await time_out(ctx, directory)
    return await ctx.step("again", len, "ok", limit="table")


@app.workflow(abort_timeout="1s", deterministic=False, on_orphan="report")
async def relapsing(ctx: rekindle.Context, directory: str) -> int:
    if (crashed := Path(directory, "crashed")).exists():
        return await ctx.step("hold", len, "ok", limit="table")
    await time_out(ctx, directory)
    crashed.touch()
    raise RuntimeError("roll back")


@app.workflow(cancel_grace="1h")
async def patient(ctx: rekindle.Context, directory: str) -> None:
    try:
        await ctx.step("hold", hold, directory)
        await ctx.signal("never")
    finally:
        await ctx.publish(await ctx.step("clean up", rekindle.step_cancelled))


@app.workflow(max_concurrent=2, max_concurrent_per_key=1)
async def nested(ctx: rekindle.Context, key: str | None) -> None:
    if key is not None:
        await ctx.signal("go")
        await ctx.call(nested, None, key=key)


@rekindle.step(readonly=True)
def is_signed(request: rekindle.CallbackRequest) -> bool:
    return hmac.compare_digest(request.headers["X-Signature"], hmac.new(b"key", request.body, "sha256").hexdigest())


@app.workflow
async def payment(ctx: rekindle.Context, is_verified: bool) -> tuple[Payment, str]:
    callback = ctx.callback(Payment, web=True, verify=is_signed if is_verified else None)
    await ctx.publish(callback.url)
    await ctx.signal("go")
    return await callback, callback.request.query


@app.workflow
async def approval(ctx: rekindle.Context, is_web: bool) -> bool:
    callback = ctx.callback(bool, web=is_web, prompt="Refund <b>5</b>?")
    await ctx.publish(callback.url)
    return await callback
