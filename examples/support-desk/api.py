"""The HTTP service. A tenant is only a label and a key. TICKET is `desk.ticket` for the function, or `desk` for the roles."""

import json
import os
from collections.abc import AsyncIterator

from fastapi import FastAPI
from fastapi.responses import JSONResponse, StreamingResponse

import rekindle

TICKET = os.environ.get("TICKET", "desk.ticket")
client = rekindle.AsyncClient()
api = FastAPI()
api.add_exception_handler(rekindle.InvalidRequest, lambda request, error: JSONResponse(str(error), 400))


@api.put("/{tenant}/tickets/{number}")
async def accept(tenant: str, number: int, text: str) -> None:
    await client.start(TICKET, text, id=f"{tenant}-{number}", key=tenant, labels={"tenant": tenant})


@api.get("/{tenant}/tickets/{number}/draft")
async def draft(tenant: str, number: int) -> StreamingResponse:
    async def events() -> AsyncIterator[str]:
        async for event in client.session(f"{tenant}-{number}").stream(children=True):
            yield f"data: {json.dumps({'index': event.index, 'word': event.value, 'retracted': event.retracted})}\n\n"

    return StreamingResponse(events(), media_type="text/event-stream")


@api.put("/{tenant}/digest")
async def schedule(tenant: str, cron: str, zone: str = "UTC") -> None:
    await client.schedules.set("desk.digest", tenant, cron, timezone=zone, labels={"tenant": tenant}, max_late="1h")


@api.put("/{tenant}/quota")
async def set_quota(tenant: str, tokens_per_minute: int) -> None:
    await client.set_limit("desk", "tokens", key=tenant, rate=f"{tokens_per_minute}/m")


@api.delete("/{tenant}")
async def erase(tenant: str) -> list[str]:
    await client.set_limit("desk", "tokens", key=tenant)
    return (await client.erase(labels={"tenant": tenant}, terminate=True)).sessions
