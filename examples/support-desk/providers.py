"""Stands in for a model, a mail server and a payment provider. GET /mails and /refunds show what they have done."""

from typing import Annotated

from fastapi import Body, FastAPI, Header
from fastapi.responses import PlainTextResponse

providers = FastAPI()
mails: list[dict[str, str]] = []
refunds: dict[str, int] = {}


@providers.post("/model", response_class=PlainTextResponse)
async def answer(text: Annotated[str, Body()]) -> str:
    return "\n".join(f"Sorry about that: {text}".split())


@providers.post("/mails")
async def send(mail: dict[str, str]) -> None:
    mails.append(mail)


@providers.post("/refunds", response_class=PlainTextResponse)
async def refund(cents: Annotated[int, Body()], idempotency_key: Annotated[str, Header()]) -> str:
    return f"refunded {refunds.setdefault(idempotency_key, cents)} cents"


@providers.get("/mails")
async def list_mails() -> list[dict[str, str]]:
    return mails


@providers.get("/refunds")
async def list_refunds() -> list[int]:
    return list(refunds.values())
