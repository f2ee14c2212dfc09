"""One workflow that gathers many steps, timers or children, or takes many signals."""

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
    if kind == "signals":
        total = 0
        while count:
            # The client sends this after a batch, which has been buffered meanwhile.
            size = await ctx.signal("batch", int) or 0
            total += sum([await ctx.signal("item", int) or 0 for _ in range(size)])
            count -= size
            await ctx.output(count)
        return total

    async def item(number: int) -> int:
        if kind == "children":
            return int(await ctx.call(child, number))
        if kind == "timers":
            await ctx.sleep(0.1)
            return number
        return await ctx.step("echo", echo, number)

    return sum(await asyncio.gather(*map(item, range(count))))
