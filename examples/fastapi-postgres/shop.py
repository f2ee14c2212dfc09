"""An HTTP service whose requests and workflow steps share one process and one asyncpg pool."""

import os
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from fastapi import FastAPI, HTTPException
from pydantic import BaseModel, PositiveInt
from sqlalchemy import text
from sqlalchemy.ext.asyncio import AsyncConnection, create_async_engine

import rekindle
from rekindle import sql

app = rekindle.App("shop")
engine = create_async_engine(
    os.environ["DATABASE_URL"].replace("postgresql:", "postgresql+asyncpg:"),
    # The server releases the locks of a process that freezes inside a transaction.
    connect_args={"server_settings": {"idle_in_transaction_session_timeout": "10s"}},
)


class Order(BaseModel):
    id: int
    item: str
    quantity: PositiveInt = 1


@sql.transaction(engine)
async def ship(db: AsyncConnection, order: int) -> int:
    """The insert is not idempotent, and needs no unique constraint."""
    insert = text("INSERT INTO shipments (order_id) VALUES (:order) RETURNING id")
    return int(await db.scalar(insert, {"order": order}))


@sql.transaction(engine)
async def close(db: AsyncConnection, order: int, shipment: int) -> None:
    update = text("UPDATE orders SET shipment = :shipment WHERE id = :order")
    await db.execute(update, {"order": order, "shipment": shipment})


@app.workflow
async def fulfil(ctx: rekindle.Context, order: int) -> int:
    shipment = await ship(order)
    await ctx.sleep("200ms")  # Stands in for the delivery.
    await close(order, shipment)
    return shipment


@asynccontextmanager
async def lifespan(api: FastAPI) -> AsyncIterator[None]:
    await sql.create_tables(engine)
    # Steps leave a third of the pool's 15 connections to requests.
    async with app.serve(max_steps=10) as client, sql.relay(engine, client):
        yield
    await engine.dispose()


api = FastAPI(lifespan=lifespan)


@api.post("/orders", status_code=202)
async def place(order: Order) -> None:
    """The order, its stock and its session commit together. A repeated request changes nothing."""
    insert = text("INSERT INTO orders VALUES (:id, :item, :quantity) ON CONFLICT DO NOTHING")
    reserve = text("UPDATE stock SET count = count - :quantity WHERE item = :item AND count >= :quantity")
    async with engine.begin() as db:
        if not (await db.execute(insert, order.model_dump())).rowcount:
            return
        await sql.start_in(db, fulfil, order.id, id=f"order-{order.id}")
        if not (await db.execute(reserve, order.model_dump())).rowcount:
            raise HTTPException(409, "out of stock")
