"""A workflow that waits while its journal has a value in the blob store."""

from effects import CENTURY

import rekindle

app = rekindle.App("lockers", keep=CENTURY, evict_after="100ms")
# Just too large for the log, because an encrypted blob does not compress.
LARGE_BYTES = 513 << 10


@rekindle.step
def fill() -> str:
    return "x" * LARGE_BYTES


@app.workflow
async def rent(ctx: rekindle.Context) -> bool:
    contents = await fill()
    await ctx.signal("approve")
    return contents == "x" * LARGE_BYTES
