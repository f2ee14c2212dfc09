"""The capacity check's finished sessions: the shortest session that has an input and a result."""

from typing import Any

import rekindle

app = rekindle.App("receipt", protocol="protocols.scr", global_protocol="Task")
app.external("observer")


@app.role()
async def worker(ctx: rekindle.Context, order: Any) -> Any:
    await ctx.send("observer", "done")
    return {**order, "issued": True}
