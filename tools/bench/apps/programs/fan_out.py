"""One workflow that gathers many steps, timers or children."""

import asyncio

import rekindle

app = rekindle.App("fan-out")


async def echo(number: int) -> int:
    return number


@app.workflow
async def child(ctx: rekindle.Context, number: int) -> int:
    return number


@app.workflow
async def gather(ctx: rekindle.Context, job: tuple[str, int]) -> int:
    kind, count = job

    async def item(number: int) -> int:
        if kind == "children":
            return int(await ctx.call(child, number))
        if kind == "timers":
            await ctx.sleep(0.1)
            return number
        return await ctx.step("echo", echo, number)

    return sum(await asyncio.gather(*map(item, range(count))))
