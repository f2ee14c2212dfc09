"""Steps that count how many of them run at once. A step ends when the file that its gate names exists."""

import contextlib
import os
import time
from pathlib import Path
from typing import Any

import rekindle

app = rekindle.App("capacity")
running: set[object] = set()


def work(name: str, gate: str) -> None:
    running.add(token := object())
    with open("effects", "a") as effects:
        effects.write(f"{name} {os.getpid()} {len(running)}\n")
    time.sleep(0.02)
    while not Path(gate.replace("PID", str(os.getpid()))).exists():
        time.sleep(0.05)
    running.remove(token)


def undo(_result: None, _name: str, gate: str) -> None:
    work("undo", gate)


@rekindle.step
def nested() -> None:
    work("nested", ".")


def wait_for_job() -> None:
    _ = nested()
    with rekindle.Client() as client:
        client.start(job, {"gate": "."}).result()


@app.workflow
async def job(ctx: rekindle.Context, job: dict[str, Any]) -> bool:
    with contextlib.suppress(rekindle.StepTimeout):
        await ctx.step("work", work, "job", job["gate"], timeout=job.get("timeout"))
        return True
    return False


@app.workflow
async def parent(ctx: rekindle.Context) -> None:
    await ctx.step("wait", wait_for_job)


@app.workflow
async def late(ctx: rekindle.Context) -> None:
    with contextlib.suppress(rekindle.StepTimeout):
        await ctx.step("work", work, "late", "gate", timeout="100ms", compensate=undo)
    await ctx.step("next", work, "next", ".")


@app.workflow
async def saga(ctx: rekindle.Context) -> None:
    await ctx.step("work", work, "saga", ".", compensate=undo)
    await ctx.sleep("1h")
