"""Runs some steps with results of a given size, and then waits for a signal."""

import random

import rekindle

app = rekindle.App("waiting")


@rekindle.step(idempotent=True)
async def work(previous: str, size: int) -> str:
    return random.randbytes(size // 2).hex()


@app.workflow
async def wait(ctx: rekindle.Context, plan: tuple[int, int]) -> list[str]:
    values = [""]
    for _ in range(plan[0]):
        values.append(await work(values[-1], plan[1]))
    return [await ctx.signal("end", str), "".join(value[:8] for value in values)]
