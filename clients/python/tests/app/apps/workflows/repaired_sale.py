"""A sale in which only `shop` depends on the price."""

import rekindle

app = rekindle.App("repaired-sale", protocol=rekindle.Protocol("""
    global protocol Sale(role shop, role pricing, role stock) {
      reserved() from stock to shop;
      price(Cents) from pricing to shop;
    }
"""))


def act(directory: str, name: str, value: int) -> int:
    with open(f"{directory}/effects", "a") as file:
        print(name, value, rekindle.idempotency_key(), file=file)
    return value


def void(cents: int, directory: str, name: str, value: int) -> None:
    act(directory, "void", cents)


@app.role("shop")
async def shop(ctx: rekindle.Context, directory: str) -> int:
    await ctx.receive("stock")
    cents = (await ctx.receive("pricing")).payload
    await ctx.step("invoice", act, directory, "invoice", cents, idempotent=True, compensate=void)
    await ctx.signal("go", about=cents)
    return cents


@app.role("pricing")
async def pricing(ctx: rekindle.Context, directory: str) -> None:
    await ctx.send("shop", "price", await ctx.step("quote", act, directory, "quote", 9, idempotent=True))


@app.role("stock")
async def stock(ctx: rekindle.Context, directory: str) -> None:
    await ctx.step("reserve", act, directory, "reserve", 1)
    await ctx.send("shop", "reserved")
