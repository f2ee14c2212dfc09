"""An app whose session asks through a link, and moves to a protocol with a patch that it has off."""

from effects import CENTURY, perform

import rekindle

PATCH = ""
PROTOCOL = f"""
global protocol Permit(role clerk, role office, role guest) {{
  {PATCH}
  apply() from clerk to office;
  filed() from office to clerk;
  ask() from clerk to guest;
  approve() from guest to clerk;
}}
"""

app = rekindle.App("permits", protocol=rekindle.Protocol(PROTOCOL), keep=CENTURY, evict_after="100ms")
app.external("guest")


@app.role("clerk")
async def clerk(ctx: rekindle.Context) -> list[str]:
    if PATCH and await ctx.patched("vetting"):
        await ctx.send("office", "vet")
    await ctx.ask("office", "apply")
    link = await ctx.link("guest", "ask")
    await ctx.publish(link)
    await ctx.receive("guest")
    return [await ctx.step("issue", perform, ctx.session, "issue", idempotent=True)]


@app.role("office")
async def office(ctx: rekindle.Context) -> None:
    if PATCH and await ctx.patched("vetting"):
        await ctx.receive("clerk")
    await ctx.receive("clerk")
    await ctx.send("clerk", "filed")
