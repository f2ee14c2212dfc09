"""Returns its input."""

import rekindle

app = rekindle.App("mirror")


@app.workflow
async def echo(ctx: rekindle.Context, text: str) -> str:
    return text
