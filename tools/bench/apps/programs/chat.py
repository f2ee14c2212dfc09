"""A chat without checkpoints, whose journal grows by one answer per turn."""

import random

import rekindle

app = rekindle.App("chat", evict_after=0.01)


@rekindle.step(idempotent=True)
async def answer(size: int) -> str:
    return random.randbytes(size // 2).hex()


@app.workflow
async def talk(ctx: rekindle.Context, plan: tuple[int, int]) -> None:
    earlier_turns, size = plan
    for _ in range(earlier_turns):
        await answer(size)
    while True:
        request = await ctx.request("say", str)
        await request.reply(len(await answer(size)))
