"""Steps whose compensations read objects that change later. `Purchase` in `../generator/programs.py` defines them."""

from __future__ import annotations

from dataclasses import dataclass
from functools import partial

from world import Op, World

from rekindle import Context

_TOTAL = 100


@dataclass
class Order:
    """Its methods are the functions of steps."""

    world: World
    id: int
    shipped: int = 0

    async def charge(self) -> Order:
        """Returns the provider's copy of the order."""
        self.world.note("charge", self.id, _TOTAL)
        return Order(self.world, self.id)

    def refund(self) -> None:
        """Refunds what was not shipped."""
        self.world.note("refund", self.id, _TOTAL - self.shipped)


async def _charge(order: Order) -> None:
    await order.charge()


async def _refund(_: object, order: Order) -> None:
    order.refund()


async def _ship(world: World, id: int, amount: int) -> int:
    world.note("ship", id, amount)
    return amount


async def purchase(ctx: Context, world: World, op: Op) -> int:
    """Returns the shipped amount."""
    id, shipped = op["id"], 0
    order = Order(world, id)
    # Only a compensation whose values change has to declare which it wants. The others test the default.
    is_stale = op["shipped"] and op["holder"] not in ("default", "result")
    step = partial(ctx.step, compensate_with="recorded" if is_stale else None)
    match op["holder"]:
        case "argument":
            await step("charge", _charge, order, compensate=_refund)
        case "keyword":
            await step("charge", _charge, order=order, compensate=_refund)
        case "partial":
            await step("charge", order.charge, compensate=partial(_refund, order=order))
        case "closure":
            await step("closure", order.charge, compensate=lambda: order.refund())
        case "variable":
            await step("variable", order.charge, compensate=lambda: Order(world, id, shipped).refund())
        case "receiver":
            await step("charge", order.charge, compensate=order.refund)
        case "loop":
            for part in (0, op["shipped"]):
                await step("loop", order.charge, compensate=lambda: Order(world, id, part).refund())  # noqa: B023
        case "default":
            for part in (0, op["shipped"]):
                await step("default", order.charge, compensate=lambda _, part=part: Order(world, id, part).refund())
        case "result":
            order = await step("charge", order.charge, compensate=Order.refund)
    order.shipped = shipped = await ctx.step("ship", _ship, world, id, op["shipped"], idempotent=True)
    return shipped
