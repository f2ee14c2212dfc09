"""Workflows that wait in every way, and leave their workers at once."""

import logging

import rekindle

app = rekindle.App("chat", evict_after=0.01)


@rekindle.step(idempotent=True)
async def answer(text: str, padding: int = 0) -> str:
    return text.upper() + "!" * padding


@app.workflow
async def talk(ctx, padding: int):
    """The first answer is padded, so that it can be a blob."""
    answers = []
    while True:
        request = await ctx.request("say", str)
        if request.payload == "bye":
            await request.reply("bye")
            return [(text.rstrip("!"), len(text)) for text in answers]
        answers.append(await answer(request.payload, 0 if answers else padding))
        logging.getLogger("chat").warning("heard %s", request.payload)
        await ctx.publish(len(answers))
        await ctx.output(request.payload)
        await request.reply(answers[-1].rstrip("!"))


@app.workflow
async def child(ctx, name: str):
    return await answer(name) + await ctx.signal("go", str)


@app.workflow
async def parent(ctx, name: str):
    return [await answer("parent"), await ctx.call("chat.child", name)]
