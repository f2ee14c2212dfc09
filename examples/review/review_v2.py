"""The second release of review.py, which adds the role `legal`."""

from steps import ROUNDS, Draft, Order, Verdict, charge, check_facts, mail_link, passes, refund, revise, score, vet

import rekindle

app = rekindle.App("review", protocol="review_v2.scr")
app.external("approver")


@app.role("editor")
async def editor(ctx: rekindle.Context, order: Order) -> dict[str, object]:
    ctx.label("customer", order.customer)
    await ctx.ask("billing", "charge", order)
    draft = Draft(order.id, 1, order.text)
    while True:
        await ctx.send("checker", "review", draft)
        verdicts = [reply.payload for reply in await ctx.ask("reviewer[*]", "review", draft, Verdict)]
        facts = (await ctx.receive("checker", Verdict)).payload
        await ctx.output({"round": draft.round, "scores": [it.score for it in verdicts], "facts": facts.score})
        if passes(verdicts, facts) or draft.round == ROUNDS:
            break
        draft = await revise(draft, [it.note for it in verdicts])
    if await ctx.patched("legal"):
        draft = (await ctx.ask("legal", "vet", draft, Draft)).payload
    await mail_link(order.id, await ctx.link("approver", "publish", draft))
    approved = (await ctx.receive("approver")).label == "approve"
    await ctx.send("billing", "settle", approved)
    return {"approved": approved, "rounds": draft.round, "text": draft.text}


@app.role("reviewer", count=3)
async def reviewer(ctx: rekindle.Context) -> None:
    async for message in ctx.messages("editor", Draft):
        await ctx.send("editor", "verdict", await score(message.payload, ctx.index))


@app.role("checker")
async def checker(ctx: rekindle.Context) -> None:
    async for message in ctx.messages("editor", Draft):
        await ctx.send("editor", "verdict", await check_facts(message.payload))


@app.role("billing")
async def billing(ctx: rekindle.Context) -> None:
    receipt = await charge((await ctx.receive("editor", Order)).payload)
    if not (await ctx.ask("editor", "paid", receipt, bool)).payload:
        await refund(receipt)


@app.role("legal")
async def legal(ctx: rekindle.Context) -> None:
    draft = (await ctx.receive("editor", Draft)).payload
    await ctx.send("editor", "cleared", await vet(draft))
