"""Runs a program of `../generator/replays/readings.py`, and notes what each instance reads."""

from __future__ import annotations

import asyncio
import json
import random
import time
from datetime import date, datetime, timezone
from pathlib import Path
from time import perf_counter
from typing import Any
from uuid import uuid4

import rekindle
from rekindle import Context

Op = dict[str, Any]
_BURST = 300

app = rekindle.App("generated-python-readings", evict_after=0.001)


def _note(path: str, event: str, id: int, value: Any = None) -> None:
    current = rekindle.current()
    assert current is not None
    with open(path, "a") as file:
        file.write(json.dumps([event, id, current.session, "", value, "", 0], separators=(",", ":")) + "\n")


def _read(ctx: Context, path: str, id: int) -> dict[str, Any]:
    steady = [time.monotonic(), time.monotonic_ns(), perf_counter(), time.perf_counter_ns(), asyncio.get_running_loop().time()]
    wall = [time.time(), time.time_ns(), time.strftime("%c"), *map(str, (datetime.now(), datetime.now(timezone.utc), date.today()))]
    numbers = [random.random(), random.randrange(10**9), random.gauss(0, 1), random.sample(range(99), 3), random.randbytes(4).hex()]
    values = {"times": [*steady, *wall], "numbers": numbers, "uuids": [str(uuid4()), str(ctx.uuid()), str(uuid4())]}
    _note(path, "read", id, values)
    return values


async def _act(path: str, op: Op, values: dict[str, Any]) -> tuple[str, str]:
    await asyncio.sleep(op["ms"] / 1000)
    _note(path, "effect", op["id"], {"uuids": values["uuids"], "key": rekindle.idempotency_key()})
    return path, rekindle.idempotency_key()


def _undo(result: tuple[str, str]) -> None:
    _note(result[0], "undo", 0, result[1])


@rekindle.step(readonly=True)
async def look() -> int:
    """Moves the logical time."""
    return 0


@rekindle.step(readonly=True)
async def line() -> int:
    """The client's operation names this step."""
    return 0


async def _run(ctx: Context, path: str, ops: list[Op]) -> None:
    for op in ops:
        id, name = op["id"], f"step-{op['id']}"
        match op["kind"]:
            case "read":
                _read(ctx, path, id)
            case "burst":
                _note(path, "read", id, {"times": [time.monotonic() for _ in range(_BURST)][::50], "uuids": []})
            case "book":
                await ctx.step(name, _act, path, op, _read(ctx, path, id), idempotent=True, compensate=_undo)
            case "charge":
                await ctx.step(name, _act, path, op, _read(ctx, path, id) | {"times": []})
            case "look":
                await look()
            case "line":
                await line()
            case "output":
                await ctx.output(_read(ctx, path, id))
            case "sleep":
                await (ctx.sleep(op["ms"] / 1000) if id % 2 else asyncio.sleep(op["ms"] / 1000))
            case "gather":
                await asyncio.gather(*(_run(ctx, path, block) for block in op["blocks"]))
            case "signal":
                await ctx.signal(f"signal-{id}")
            case _ if f'["crash",{id},' not in Path(path).read_text():
                _note(path, "crash", id)
                raise MemoryError


@app.workflow(checkpoint_every=1)
async def readings(ctx: Context, job: dict[str, Any]) -> None:
    """Runs the rounds. The first reading precedes the loop."""
    program, path = job["program"], job["path"]
    _read(ctx, path, 0)
    round = ctx.restored or 0
    while round < len(program["rounds"]):
        if program["shape"] == "head":
            await ctx.checkpoint(round)
        await _run(ctx, path, program["rounds"][round])
        round += 1
        if program["shape"] == "tail":
            await ctx.checkpoint(round)
