"""The HTTP service. It keeps no state: the cluster holds the orders."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Annotated

from fastapi import Body, Depends, FastAPI, Request
from fastapi.responses import JSONResponse
from saga import Confirmation
from services import Order

import rekindle

HTTP_STATUS = {"UNKNOWN_SESSION": 404, "TIMEOUT": 202, "QUEUE_FULL": 429, "UNAVAILABLE": 503}


@asynccontextmanager
async def lifespan(api: FastAPI) -> AsyncIterator[None]:
    async with rekindle.AsyncClient() as api.state.client:
        yield


api = FastAPI(lifespan=lifespan)


async def order_session(id: str) -> rekindle.AsyncHandle:
    client: rekindle.AsyncClient = api.state.client
    return client.session(f"order-{id}")


Session = Annotated[rekindle.AsyncHandle, Depends(order_session)]


@api.put("/orders/{id}", status_code=202)
async def place(id: str, order: Order) -> dict[str, bool]:
    """Safe to repeat: an id starts one session."""
    handle = await api.state.client.start("saga", order, id=f"order-{id}")
    return {"created": handle.created}


@api.get("/orders/{id}")
async def status(session: Session) -> dict[str, str | bool]:
    info = await session.status()
    return {
        "status": info.status,
        "reason": info.reason,
        "needs_review": any(q.label == "review" for q in info.questions),
    }


@api.get("/orders/{id}/confirmation")
async def confirmation(session: Session) -> Confirmation:
    return await session.result(timeout=30, type=Confirmation)


@api.post("/orders/{id}/approve", status_code=204)
async def approve(session: Session) -> None:
    await session.signal("manager", "approve")


@api.post("/orders/{id}/reject", status_code=204)
async def reject(session: Session, reason: Annotated[str, Body(embed=True)]) -> None:
    await session.signal("manager", "reject", reason)


@api.delete("/orders/{id}", status_code=202)
async def cancel(session: Session) -> None:
    await session.cancel("cancelled by the customer")


@api.exception_handler(rekindle.RekindleError)
async def report(_request: Request, error: rekindle.RekindleError) -> JSONResponse:
    return JSONResponse({"code": error.code, "message": str(error)}, HTTP_STATUS.get(error.code, 409))
