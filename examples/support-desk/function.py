"""A ticket as one function, with a child workflow for each team."""

from steps import APPROVAL_CENTS, Case, ask_model, declare_shared, mail, pay

import rekindle

app = rekindle.App("desk")
declare_shared(app)


@app.workflow
async def triage(ctx: rekindle.Context, text: str) -> Case:
    return await ask_model(ctx, text)


@app.workflow
async def billing(ctx: rekindle.Context, cents: int) -> str:
    if cents > APPROVAL_CENTS:
        approval = ctx.callback(bool, web=True, prompt=f"Refund {cents} cents?")
        await mail("manager", approval.url)
        if (is_approved := await approval.wait("1d")) is None:
            await mail("manager", f"Reminder: {approval.url}")
            is_approved = await approval.wait("2d")
        if not is_approved:
            return "expired" if is_approved is None else "rejected"
    return await pay(cents)


@app.workflow
async def notify(ctx: rekindle.Context, case: Case) -> None:
    await mail("customer", f"{case.draft} ({case.outcome})")


@app.workflow
async def ticket(ctx: rekindle.Context, text: str) -> None:
    case = await ctx.call(triage, text, key="triage")
    if case.cents:
        case.outcome = await ctx.call(billing, case.cents, key="billing")
    await ctx.call(notify, case, key="notify")
