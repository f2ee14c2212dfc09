"""The app in a release's recorded log that has the settings and states that `desk` lacks."""

import asyncio

from effects import CENTURY

import rekindle

# The clerk is not told of the choice, so the runtime prompts it.
PROMPT = rekindle.Protocol("""
    global protocol Prompt(role shop, role bank, role clerk) {
      choice at shop {
        hold() from shop to bank;
        approve() from clerk to shop;
      } or {
        charge() from shop to bank;
      }
    }
""")

app = rekindle.App("annex", PROMPT, keep=CENTURY, max_queued=1, stall_timeout="1h", record_arguments=False)
app.external("clerk")
app.schedule("0 3 29 2 *", name="leap", workflow="tick")


@app.role("shop", open_files=512, secrets={"API_KEY": {"env": "COMPAT_SECRET"}})
async def shop(ctx: rekindle.Context) -> None:
    await ctx.send("bank", "hold")
    await ctx.receive("clerk")


@app.role("bank", on_divergence="rollback")
async def bank(ctx: rekindle.Context) -> None:
    await ctx.receive("shop")


@app.workflow
async def tick(ctx: rekindle.Context) -> None:
    await ctx.output("tick")


@app.workflow(max_concurrent=1)
async def child(ctx: rekindle.Context) -> None:
    await ctx.sleep(CENTURY)


@app.workflow
async def parent(ctx: rekindle.Context) -> None:
    """One child runs, one is queued, and the full queue refuses the third."""
    await asyncio.gather(*(ctx.call(child, key=number, priority=number) for number in range(1, 4)))


@app.workflow(max_restarts=1)
async def failing(ctx: rekindle.Context) -> None:
    await ctx.step("parse", int, "no number", retry=2)
