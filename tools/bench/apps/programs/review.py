"""The app of the evolution check. The release `patched` adds a role to the protocol of the others."""

import os

import rekindle

RELEASE = os.environ["RELEASE"]
IS_PATCHED = RELEASE == "patched"
ROLE, PATCH = "role legal,", "patch legal { vet() from editor to legal; vetted() from legal to editor; }"
PROTOCOL = f"""
global protocol Review(role editor, {ROLE if IS_PATCHED else ""} role billing, role approver) {{
  bill() from editor to billing;
  paid() from billing to editor;
  {PATCH if IS_PATCHED else ""}
  ask() from editor to approver;
  approve() from approver to editor;
}}"""

app = rekindle.App("review", protocol=rekindle.Protocol(PROTOCOL), evict_after=0.05)
app.external("approver")


@rekindle.step(idempotent=True)
async def charge(amount: int) -> int:
    return amount


@app.role("editor")
async def editor(ctx: rekindle.Context, waits_early: bool) -> list[object]:
    await ctx.ask("billing", "bill")
    if waits_early:
        await ctx.signal("written")
    is_vetted = IS_PATCHED and await ctx.patched("legal")
    if is_vetted:
        await ctx.ask("legal", "vet")
    await ctx.ask("approver", "ask")
    return [RELEASE, is_vetted]


@app.role("billing")
async def billing(ctx: rekindle.Context) -> None:
    await ctx.receive("editor")
    await charge(10)
    await ctx.send("editor", "paid")


async def legal(ctx: rekindle.Context) -> None:
    await ctx.receive("editor")
    await ctx.send("editor", "vetted")


if IS_PATCHED:
    app.role("legal")(legal)
