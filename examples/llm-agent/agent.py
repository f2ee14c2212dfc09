"""An agent loop.

Each model call and each tool call is a step, so a crash repeats only the calls that were in flight.
"""

import asyncio

from mock_model import TOOLS, ToolCall, complete

import rekindle

MAX_TURNS = 10

app = rekindle.App("agent", protocol="agent.scr", timeout="10m")


async def think(ctx: rekindle.Context, transcript: list[str]) -> tuple[str, list[ToolCall]]:
    """Streams the model's tokens. If the attempt is repeated, readers are told to discard them."""
    text, calls = "", []
    async for part in complete(transcript):
        if isinstance(part, ToolCall):
            calls.append(part)
        else:
            text += part
            await ctx.stream(part)
    return text, calls


@app.role("assistant")
async def assistant(ctx: rekindle.Context, question: str) -> str:
    transcript = [question]
    for _ in range(MAX_TURNS):
        text, calls = await ctx.step("think", think, ctx, transcript, idempotent=True, retry=3, timeout="2m")
        if not calls:
            await ctx.send("tools", "finish")
            return text
        await ctx.send("tools", "call", calls)
        transcript += (await ctx.receive("tools", list[str])).payload
    raise rekindle.TerminalError(f"no answer after {MAX_TURNS} turns")


@app.role("tools")
async def tools(ctx: rekindle.Context) -> None:
    while (request := await ctx.receive("assistant", list[ToolCall])).label == "call":
        steps = (ctx.step(call.tool, TOOLS[call.tool], call.argument, idempotent=True) for call in request.payload)
        await ctx.send("assistant", "results", await asyncio.gather(*steps))
