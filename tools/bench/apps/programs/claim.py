"""The app of the upgrade check, which deploys it again with the step `audit` renamed. Steps append to `LEDGER`."""

import os

import rekindle

VERSION = 1

app = rekindle.App("claim", evict_after=0.05)


async def record(kind: str, session: str) -> None:
    with open(os.environ["LEDGER"], "a") as file:
        file.write(f"{kind} {session}\n")


@app.workflow
async def claim(ctx: rekindle.Context, is_audited: bool) -> int:
    await ctx.step("register", record, "register", ctx.session)
    if is_audited:
        await ctx.step("audit", record, "audit", ctx.session)
    await ctx.signal("approve")
    await ctx.step("pay", record, "pay", ctx.session)
    return VERSION
