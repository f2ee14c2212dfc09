"""A ticket as three roles, each of which its team can run and release as a service."""

from steps import APPROVAL_CENTS, Case, ask_model, declare_shared, mail, pay

import rekindle

app = rekindle.App("desk", protocol="desk.scr")
declare_shared(app)


@app.role("triage")
async def triage(ctx: rekindle.Context, text: str) -> None:
    case = await ask_model(ctx, text)
    await (ctx.send("billing", "refund", case) if case.cents else ctx.send("notify", "settled", case))


@app.role("billing")
async def billing(ctx: rekindle.Context) -> None:
    case = (await ctx.receive("triage", Case)).payload
    answer = "approved"
    if case.cents > APPROVAL_CENTS:
        url = await ctx.link("manager", "review", case.cents)
        await mail("manager", url)
        try:
            answer = (await ctx.receive("manager", timeout="1d")).label
        except rekindle.Timeout:
            await mail("manager", f"Reminder: {url}")
            answer = (await ctx.receive("manager")).label
    case.outcome = await pay(case.cents) if answer == "approved" else answer
    await ctx.send("notify", "settled", case)


@app.role("notify")
async def notify(ctx: rekindle.Context) -> None:
    case = (await ctx.receive(type=Case)).payload
    await mail("customer", f"{case.draft} ({case.outcome})")
