"""What both designs share: the types, the steps, their limits, and each tenant's digest."""

import os
import re
from dataclasses import dataclass

import httpx

import rekindle
from rekindle import Permit

APPROVAL_CENTS = 5000
OUTAGE = rekindle.Retry(on=(httpx.TransportError, rekindle.StepTimeout), attempts=None)
http = httpx.AsyncClient(base_url=os.environ.get("PROVIDERS", "http://127.0.0.1:8001"), trust_env=False)


@dataclass
class Case:
    draft: str
    cents: int
    outcome: str = "no refund"


TOKENS = Permit("tokens", key=lambda ctx, text: ctx.labels["tenant"], cost=lambda ctx, text: len(text) / 4)


@rekindle.step(readonly=True, retry=OUTAGE, timeout="1m", limit=["model", TOKENS])
async def ask_model(ctx: rekindle.Context, text: str) -> Case:
    words = []
    async with http.stream("POST", "/model", json=text) as reply:
        if reply.status_code == 429:
            raise rekindle.RetryAfter(reply.headers.get("Retry-After"), "the model is busy")
        async for word in reply.raise_for_status().aiter_lines():
            words.append(word)
            await ctx.stream(word)
    amount = re.search(r"refund (\d+)", text)
    return Case(" ".join(words), int(amount[1]) * 100 if amount else 0)


@rekindle.step(idempotent=True, retry=OUTAGE, timeout="30s")
async def pay(cents: int) -> str:
    headers = {"Idempotency-Key": rekindle.idempotency_key()}
    return (await http.post("/refunds", json=cents, headers=headers)).raise_for_status().text


@rekindle.step(idempotent=True, retry=OUTAGE, timeout="30s")
async def mail(to: str, body: str) -> None:
    (await http.post("/mails", json={"to": f"{to}@{rekindle.labels()['tenant']}", "body": body})).raise_for_status()


async def digest(ctx: rekindle.Context) -> None:
    await mail("team", f"Your digest for {ctx.scheduled_at:%d %B}")


def declare_shared(app: rekindle.App) -> None:
    app.limit("model", concurrent=8)
    app.limit("tokens", rate="10000/m")
    app.workflow(digest)
