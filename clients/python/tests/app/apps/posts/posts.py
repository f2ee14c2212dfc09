"""Signals between sessions, and heartbeats."""

import asyncio
import time

import rekindle

app = rekindle.App("posts", evict_after=0.1)


@app.workflow
async def inbox(ctx: rekindle.Context) -> list[int]:
    await ctx.signal("open")
    numbers = []
    while (number := await ctx.signal("add", int)) >= 0:
        numbers.append(number)
    return numbers


@app.workflow
async def sender(ctx: rekindle.Context, job: tuple[str, int]) -> str:
    try:
        for number in range(job[1]):
            await ctx.send_signal(job[0], "add", number)
    except rekindle.ClientError as error:
        return error.code
    return "sent"


@app.workflow
async def delegate(ctx: rekindle.Context, job: tuple[str, int]) -> str:
    return await ctx.call(sender, job)


@app.workflow
async def flood(ctx: rekindle.Context, receiver: str) -> None:
    await asyncio.gather(*(ctx.send_signal(receiver, "large", bytes([number]) * (3 << 20)) for number in range(3)))


@app.workflow
async def drain(ctx: rekindle.Context) -> list[int]:
    await ctx.signal("open")
    return sorted([(await ctx.signal("large"))[0] for _ in range(3)])


@rekindle.step(idempotent=True)
def beat(seconds: float) -> int:
    began, count = time.monotonic(), 0
    while time.monotonic() < began + seconds:
        rekindle.heartbeat(count := count + 1)
        time.sleep(0.001)
    return count


@app.workflow
async def busy(ctx: rekindle.Context, seconds: float) -> list[int]:
    return await asyncio.gather(*(beat(seconds) for _ in range(4)))
