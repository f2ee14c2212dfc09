"""Stands in for a payment provider's API. Each call commits by itself, so only its key prevents a duplicate."""

from database import engine
from sqlalchemy import text

_INSERT = text("""
    INSERT INTO ledger (idempotency_key, item, customer, cents) VALUES (:key, :item, :customer, :cents)
    ON CONFLICT (idempotency_key) DO UPDATE SET idempotency_key = :key RETURNING id
""")


async def post(customer: str, item: str, cents: int, *, key: str) -> int:
    """Returns the id of a new ledger entry, or of the one that has this idempotency key."""
    async with engine.begin() as db:
        return int(await db.scalar(_INSERT, {"key": key, "item": item, "customer": customer, "cents": cents}))
