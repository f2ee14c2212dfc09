"""A subscription as one session, which charges every month until the customer cancels."""

from typing import Literal

import provider
import pydantic
from database import engine
from sqlalchemy import text
from sqlalchemy.ext.asyncio import AsyncConnection

import rekindle
from rekindle import sql

app = rekindle.App("billing")

Action = Literal["renew", "cancel"]


class Plan(pydantic.BaseModel):
    customer: str = pydantic.Field(pattern=r"^[a-z0-9-]{1,40}$")
    discount: int = pydantic.Field(0, ge=0, lt=1000)


@rekindle.step(idempotent=True, retry=10)
async def charge(customer: str, item: str, cents: int) -> int:
    return await provider.post(customer, item, cents, key=rekindle.idempotency_key())


@rekindle.step(idempotent=True, retry=10)
async def refund(customer: str, cents: int) -> None:
    await provider.post(customer, "refund", -cents, key=rekindle.idempotency_key())


@sql.transaction(engine)
async def record(db: AsyncConnection, customer: str, month: int, payment: int) -> None:
    insert = text("INSERT INTO invoices VALUES (:customer, :month, :payment)")
    await db.execute(insert, {"customer": customer, "month": month, "payment": payment})


# With a checkpoint in every round, new code has to replay only the current month.
@app.workflow(checkpoint_every=1)
async def subscription(ctx: rekindle.Context, plan: Plan) -> int:
    """Returns the number of paid months. Cancelling refunds the price of the current one."""
    month: int = ctx.restored or 1
    while True:
        await ctx.checkpoint(month)
        price = 1000
        cents = price - plan.discount
        payment = await charge(plan.customer, "plan", cents)
        await record(plan.customer, month, payment)
        if await ctx.signal("action", Action, timeout="30d") == "cancel":
            await refund(plan.customer, cents)
            return month - 1
        month += 1
