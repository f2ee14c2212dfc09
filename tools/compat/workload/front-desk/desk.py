"""The workflows and the nondeterministic role whose sessions are stored in the data directories and logs."""

import uuid
from collections.abc import Callable

from effects import CENTURY, is_held, look_up, perform, perform_and_hold, undo, undo_and_hold

import rekindle

app = rekindle.App("desk", keep=CENTURY, evict_after="100ms", max_restarts=3, on_orphan="report")
app.limit("provider", concurrent=1, rate="10/15m", burst=100)
team = app.add_protocol("team", "team.scr")


@app.workflow
async def booking(ctx: rekindle.Context) -> list[str]:
    ctx.label("desk", "front")
    seat = await ctx.step("reserve", perform, ctx.session, "reserve")
    price = await ctx.step("quote", perform, ctx.session, "quote", compensate=undo)
    await ctx.publish(price)
    if not await ctx.signal("approve", bool, about="the price", timeout=CENTURY):
        raise rekindle.TerminalError("not approved")
    return [seat, price, await ctx.step("book", perform, ctx.session, "book")]


@app.workflow(checkpoint_every=1)
async def cart(ctx: rekindle.Context) -> list[int]:
    items: set[int] | None = ctx.restored
    if items is None:
        # Only a role that has lost its checkpoint comes here after the recording.
        if not is_held():
            raise rekindle.TerminalError("not restored")
        # The table stays large, so the order differs from that of a new set with these members.
        items = set(range(100))
        for item in items - {7, 33, 64}:
            items.remove(item)
    while len(items) < 5:
        await ctx.checkpoint(items)
        request = await ctx.request("add", int)
        items.add(request.payload)
        await request.reply(len(items))
    return list(items)


@app.workflow
async def invoice(ctx: rekindle.Context) -> list[int]:
    deposit = ctx.callback(int)
    balance = ctx.callback(int)
    tip = ctx.callback(int)
    await ctx.step("bill", perform, ctx.session, "bill")
    await ctx.publish([deposit.url, balance.url, tip.url])
    return [await deposit, await balance, await tip]


@app.workflow(max_concurrent_per_key=1)
async def payment(ctx: rekindle.Context) -> str:
    return await ctx.step(
        "charge", perform_and_hold, ctx.session, "charge", unknown=look_up, limit="provider", limit_key="tenant"
    )


def fill(session: str, contents: dict[str, list[str]]) -> None:
    contents["items"].append(perform(session, "fill"))


@app.workflow
async def basket(ctx: rekindle.Context) -> list[str]:
    contents = {"items": ["bag"]}
    await ctx.step("fill", fill, ctx.session, contents)
    await ctx.signal("approve")
    return contents["items"]


@app.workflow
async def saga(ctx: rekindle.Context) -> None:
    session = ctx.session
    await ctx.step("open", perform, session, "open", compensate=lambda _: perform(session, "undo open"))
    await ctx.sleep(CENTURY)


@team.role("planner", deterministic=False, checkpoint_every=1)
async def planner(ctx: rekindle.Context, variant: str) -> bool:
    is_agreed: bool | None = ctx.restored
    if is_agreed is None:
        await ctx.receive("librarian")
        plan = uuid.uuid4().hex
        await ctx.send("coder", "task", plan)
        is_agreed = (await ctx.receive("coder")).payload == plan
        await ctx.output("planned")
    if variant == "failing" and ctx.incarnation == 1:
        raise RuntimeError("the plan is lost")
    if variant == "checkpoint":
        await ctx.checkpoint(is_agreed)
    await ctx.signal("approve")
    return is_agreed


@team.role("librarian")
async def librarian(ctx: rekindle.Context) -> None:
    await ctx.send("planner", "facts", await ctx.step("search", perform, ctx.session, "search"))


@team.role("coder")
async def coder(ctx: rekindle.Context, variant: str) -> None:
    session = ctx.session
    compensations: dict[str, Callable[[str], object]] = {
        "failing": undo_and_hold,
        "lambda": lambda _: perform(session, "undo open"),
    }
    plan = (await ctx.receive("planner")).payload
    # A rollback keeps this outcome for the next call, and leaves the one after it orphaned.
    await ctx.step("read", perform, session, "read")
    await ctx.step(f"measure {plan}", len, plan, idempotent=True)
    await ctx.step("open", perform, session, "open", compensate=compensations.get(variant, undo))
    await ctx.send("planner", "done", plan)
