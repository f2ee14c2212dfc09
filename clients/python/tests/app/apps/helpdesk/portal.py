"""A parent in another app than its descendants."""

import rekindle
from rekindle import Context

app = rekindle.App("portal")


@app.workflow
async def visit(ctx: Context) -> None:
    await ctx.stream("welcome")
    await ctx.call("helpdesk.ticket", key="ticket")
