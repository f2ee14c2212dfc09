"""Steps with the names that the agent frameworks give to tool calls."""

import rekindle

app = rekindle.App("tool_calls")


@app.workflow
async def main(ctx: rekindle.Context, names: list[str]) -> None:
    for name in names:
        await ctx.step(name, int)
