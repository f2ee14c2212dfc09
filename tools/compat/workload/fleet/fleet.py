"""The app in a release's recorded log that is spread, is resized and has a child with sizes.

With an input, it runs rounds while the file `hold` exists in $COMPAT_DIR. Without one, it ends at once.
"""

import os
from pathlib import Path

import rekindle

# More than a session keeps in memory, so that some move to the history store.
OUTPUTS = 260

app = rekindle.App("fleet", protocol="fleet.scr", keep="36500d", spread="host", evict_after=0)


def is_held() -> bool:
    return Path(os.environ["COMPAT_DIR"], "hold").exists()


@app.role("lead")
async def lead(ctx: rekindle.Context, name: str | None = None) -> None:
    while name:
        await ctx.checkpoint(name)
        if not await ctx.step("is_held", is_held, idempotent=True):
            await ctx.call("fleet", None, sizes={"member": 2})
            for _ in range(OUTPUTS):
                await ctx.output(0)
            break
        await ctx.sleep("500ms")
        await ctx.send("member[*]", "go")
        await ctx.output(len(await ctx.gather("member")))
    await ctx.send("member[*]", "stop")


@app.role("member", count=1, processes=1)
async def member(ctx: rekindle.Context) -> None:
    while True:
        await ctx.checkpoint(None)
        if (await ctx.receive("lead")).label == "stop":
            return
        await ctx.send("lead", "here")
