"""The workflows on which a release is trained. The benchmarks' order is not among them, so that it can judge the result."""

import asyncio

import rekindle

app = rekindle.App("training")


def release(_booking: object) -> None:
    """There is nothing to undo."""


@rekindle.step(compensate=release)
def book(item: str, number: int) -> dict[str, object]:
    return {"item": item, "reference": number}


@rekindle.step(idempotent=True)
async def notify(text: str) -> int:
    return len(text)


@rekindle.step(readonly=True)
async def complete(messages: list[str]) -> str:
    return f"answer {len(messages)}: " + "word " * 40


@app.workflow
async def trip(ctx: rekindle.Context, number: int) -> int:
    for item in ("flight", "hotel"):
        await book(item, number)
        await notify(item)
    return number


@app.workflow
async def chat(ctx: rekindle.Context, number: int) -> int:
    messages: list[str] = []
    for _ in range(4):
        messages.append(await complete(messages))
        await ctx.stream(messages[-1])
    await ctx.output(await notify(messages[-1]))
    return number


@app.workflow
async def approval(ctx: rekindle.Context, number: int) -> int:
    await notify("request")
    await ctx.signal("approve")
    await ctx.sleep(0.01)
    return number


@app.workflow
async def reminder(ctx: rekindle.Context, number: int) -> int:
    await notify(f"reminder {number}")
    return number


@app.workflow
async def batch(ctx: rekindle.Context, number: int) -> int:
    await asyncio.gather(*(ctx.call(reminder, item) for item in range(3)), *(notify(str(item)) for item in range(3)))
    return number
