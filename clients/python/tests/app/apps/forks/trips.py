"""Workflows to fork. The input is a directory: steps append their effects to a file in it, and files switch failures."""

import asyncio
from pathlib import Path

import rekindle

PROTOCOL = """global protocol Tour(role guest[N], role guide) {
  first(Id) from guide to guest[*]; second(Id) from guide to guest[*]; seen(Ids) from guest[*] to guide;
}"""
app = rekindle.App("trips", protocol=rekindle.Protocol(PROTOCOL), keep_checkpoints=2, max_restarts=0)


def note(place, line):
    with Path(place, "effects").open("a") as file:
        file.write(line + "\n")


def release(receipt, place, what):
    if Path(place, "unreachable").exists():
        raise rekindle.TerminalError("unreachable")
    note(place, f"release {receipt}")


def reserve(place, what):
    receipt = f"{what}#{rekindle.idempotency_key()}"
    note(place, f"book {receipt}")
    return receipt


@rekindle.step(idempotent=True, compensate=release)
def book(place: str, what: str) -> str:
    return reserve(place, what)


@rekindle.step(idempotent=True)
def mail(place: str, text: str = "-") -> None:
    note(place, f"mail {text}")


@rekindle.step(idempotent=True)
def pay(place: str, account: str = "funds") -> None:
    if not Path(place, account).exists():
        raise rekindle.TerminalError("declined")


@rekindle.step(readonly=True)
def look(size: int = 0) -> bytes:
    return b"x" * size


@app.role("guide")
async def guide(ctx):
    await ctx.step("one", int, idempotent=True)
    await ctx.send("guest", "first", ctx.session)
    between = ctx.session
    await ctx.step("two", int, idempotent=True)
    await ctx.send("guest", "second", ctx.session)
    await ctx.step("three", int, idempotent=True)
    seen = [message.payload for message in await ctx.gather("guest")]
    return [between, ctx.session, await ctx.signal("tip"), *seen]


@app.role("guest", count=2)
async def guest(ctx):
    await ctx.send("guide", "seen", [(await ctx.receive("guide")).payload for _ in range(2)])


@app.workflow
async def saga(ctx, place: str):
    await mail(place)
    receipt = await book(place, "flight")
    await look()
    await pay(place)
    return receipt


@app.workflow
async def hasty(ctx, place: str):
    async def book_late(place, what):
        while not Path(place, "vacancy").exists():
            await asyncio.sleep(0.01)
        return reserve(place, what)

    booking = ctx.step("book", book_late, place, "flight", idempotent=True, compensate=release)
    receipt, error = await asyncio.gather(booking, pay(place), return_exceptions=True)
    if error:
        raise error
    return receipt


@app.workflow
async def announced(ctx, place: str):
    receipt = await book(place, "flight")
    await mail(place)
    await pay(place)
    return receipt


@app.workflow
async def hotel(ctx, place: str):
    receipt = await book(place, "hotel")
    await look()
    await ctx.signal("confirm")
    await pay(place)
    return receipt


@app.workflow(max_concurrent=1)
async def suite(ctx, place: str):
    await book(place, "suite")
    try:
        await ctx.signal("confirm")
    finally:
        await mail(place)


@app.workflow
async def trip(ctx, place: str):
    await mail(place)
    child = await ctx.start(hotel, place)
    await look()
    receipt = await child.result()
    await pay(place, "budget")
    return receipt


@app.workflow
async def visa(ctx, place: str):
    await mail(place)
    return await ctx.signal("confirm")


@app.workflow(on_orphan="report")
async def journey(ctx, place: str):
    child = await ctx.start(visa, place)
    await ctx.signal("depart")
    await pay(place)
    return await child.result()


@app.workflow
async def careful_journey(ctx, place: str):
    await ctx.start(visa, place)
    await ctx.signal("depart")
    await pay(place)


@app.workflow
async def invoice(ctx, place: str):
    callback = ctx.callback()
    await look()
    await mail(place, callback.path)
    await ctx.step("after", int, idempotent=True)
    return [callback.path, await callback]


@app.workflow
async def echo(ctx, data: bytes):
    return data + b"!"


@app.workflow
async def bulky(ctx, size: int):
    data = await ctx.call(echo, await look(size))
    return await ctx.step("measure", len, data, idempotent=True)


@app.workflow(checkpoint_every=1)
async def rounds(ctx, place: str):
    receipts = ctx.restored or []
    while what := await ctx.signal("next"):
        receipts.append(await book(place, what))
        await ctx.checkpoint(receipts)
    return receipts


@app.workflow
async def offer(ctx, place: str):
    price = await ctx.step("price", Path(place, "price").read_text, idempotent=True)
    return [price, await ctx.signal("approve")]
