"""The HTTP service. Each of its processes is also a worker of the version in RELEASE."""

import os
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Annotated

from billing import Action, Plan, app, subscription
from database import engine
from fastapi import FastAPI, Header, HTTPException
from sqlalchemy import text

import rekindle
from rekindle import sql


@asynccontextmanager
async def lifespan(api: FastAPI) -> AsyncIterator[None]:
    await sql.create_tables(engine)
    async with app.serve(version=os.environ["RELEASE"], max_steps=10) as client, sql.relay(engine, client):
        api.state.client = client
        yield
    await engine.dispose()


api = FastAPI(lifespan=lifespan)


@api.post("/subscriptions", status_code=202)
async def subscribe(plan: Plan) -> None:
    """The customer and the session commit together."""
    insert = text("INSERT INTO customers VALUES (:name) ON CONFLICT DO NOTHING")
    async with engine.begin() as db:
        if not (await db.execute(insert, {"name": plan.customer})).rowcount:
            raise HTTPException(409, "this customer has already subscribed")
        await sql.start_in(db, subscription, plan, id=f"subscription-{plan.customer}")


@api.post("/subscriptions/{customer}/{action}", status_code=202)
async def act(customer: str, action: Action, idempotency_key: Annotated[str | None, Header()] = None) -> None:
    """Ends the current month early. A caller that may retry sends an `Idempotency-Key` header."""
    client: rekindle.AsyncClient = api.state.client
    try:
        await client.session(f"subscription-{customer}").send("action", action, idempotency_key=idempotency_key)
    except (rekindle.UnknownSession, rekindle.SessionEnded):
        raise HTTPException(404, "this customer has no active subscription") from None
