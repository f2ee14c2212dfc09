"""Workflows that leave effects behind."""

import asyncio
from pathlib import Path

import rekindle

app = rekindle.App("orphans", cancel_grace=0.05)


def is_first(directory: str, name: str) -> bool:
    marker = Path(directory, name)
    existed = marker.exists()
    marker.touch()
    return not existed


def mail(text: str) -> None:
    pass


def connect(directory: str) -> None:
    if is_first(directory, "refused"):
        raise ConnectionError("refused")


@app.workflow(deterministic=False, on_orphan="report")
async def reword(ctx: rekindle.Context, directory: str) -> str:
    is_draft = is_first(directory, "drafted")
    await ctx.step("mail", mail, "<b>draft" if is_draft else "final", idempotent=True)
    if is_draft:
        raise RuntimeError("crashed")
    await ctx.step("connect", connect, directory, idempotent=True, retry=2)
    return "sent"


async def hang(name: str, directory: str) -> None:
    Path(directory, name).touch()
    await asyncio.Event().wait()


@rekindle.step(readonly=True)
async def look(directory: str) -> None:
    await hang("look", directory)


@app.workflow
async def stuck(ctx: rekindle.Context, directory: str) -> None:
    await ctx.step("mail", mail, "done")
    await asyncio.gather(
        ctx.step("pay", hang, "pay", directory),
        ctx.step("put", hang, "put", directory, idempotent=True),
        look(directory),
    )
