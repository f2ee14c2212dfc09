"""Runs a program of `../generator/repairs/programs.py` with the Python SDK."""

from __future__ import annotations

import asyncio
import contextlib
import json
from typing import Any

from world import World

import rekindle
from rekindle import Context

Json = dict[str, Any]
Values = list[int | None]

app = rekindle.App("generated-python-repairs", protocol="repairs.scr", max_restarts=1000, processes=1)


async def _exchange(origin: Json, message: Json) -> int:
    reader, writer = await asyncio.open_connection("127.0.0.1", origin["port"])
    with contextlib.closing(writer):
        writer.write(f"{json.dumps(message)}\n".encode())
        value: int | None = json.loads(await reader.readline())
    if value is None:
        World(origin["path"], "", "").request_kill()
        return await asyncio.Future[int]()
    return value


async def perform(origin: Json, request: Json) -> Json:
    """Sends a request to the provider, under its idempotency key unless it has a UUID."""
    key = request["key"] or rekindle.idempotency_key()
    return {"origin": origin, "value": await _exchange(origin, request | {"key": key})}


async def undo(receipt: Json) -> None:
    """Compensates an effect."""
    await _exchange(receipt["origin"], {"undo": receipt["value"]})


async def _step(ctx: Context, origin: Json, request: Json) -> int:
    name, kind = request["name"], request["kind"]
    if kind == "read":
        reply = await rekindle.step(name=name, readonly=True)(perform)(origin, request)
    else:
        compensate = undo if kind in ("book", "hold") else None
        reply = await ctx.step(name, perform, origin, request, idempotent=True, compensate=compensate)
    return int(reply["value"])


@app.workflow
async def errand(ctx: Context, job: Json) -> int:
    """The child session."""
    return await _step(ctx, job["origin"], job["request"])


@app.workflow
async def signoff(ctx: Context, job: Json) -> int:
    """The child session with a link."""
    link = ctx.callback(int)
    origin, request = job["origin"], job["request"] | {"url": link.url}
    await _step(ctx, origin, request | {"kind": "offer", "name": "offer"})
    return await _step(ctx, origin, request | {"kind": "payment", "name": "payment", "answer": await link})


async def _make(ctx: Context, origin: Json, request: Json) -> int:
    match request["kind"]:
        case "ask":
            return int(await ctx.signal(request["name"], about=request["argument"]))
        case "approve":
            return int(await ctx.signal(request["name"]))
        case "child":
            return await ctx.call(errand, {"origin": origin, "request": request})
        case "signoff":
            return await ctx.call(signoff, {"origin": origin, "request": request})
        case "label":
            ctx.label(f"account-{request['account']}", str(request["argument"]))
        case "sleep":
            await ctx.sleep(0.001)
        case _:
            return await _step(ctx, origin, request)
    return 0


async def _run_block(ctx: Context, origin: Json, block: Json, values: Values) -> None:
    def value_of(id: int | None) -> int | None:
        return None if id is None else values[id]

    def is_odd(id: int | None) -> bool:
        return (value_of(id) or 0) % 2 == 1

    async def run_task(calls: list[Json]) -> None:
        for call in reversed(calls) if is_odd(block["reversed_by"]) else calls:
            if call["condition"] is None or is_odd(call["condition"]):
                source = value_of(call["argument"])
                request = {key: call[key] for key in ("kind", "name", "account")}
                request |= {"argument": 0 if source is None else source + 1, "key": keys.get(call["id"], "")}
                values[call["id"]] = await _make(ctx, origin, request)

    keys = {call["id"]: str(ctx.uuid()) for task in block["tasks"] for call in task if call["kind"] == "hold"}
    await asyncio.gather(*map(run_task, block["tasks"]))


async def main(ctx: Context, job: Json) -> Values:
    """Runs its own blocks, and sends the others to the helper."""
    values: Values = [None] * job["size"]
    start, values = ctx.restored or (0, values)
    for at, block in list(enumerate(job["blocks"]))[start:]:
        if block["role"] == "main":
            await _run_block(ctx, job["origin"], block, values)
        else:
            await ctx.send("helper", "work", [at, values])
            values = (await ctx.receive("helper")).payload
        if "main" in block["checkpoints"]:
            await ctx.checkpoint([at + 1, values])
    await ctx.send("helper", "stop")
    await ctx.signal("end")
    return values


async def helper(ctx: Context, job: Json) -> None:
    """Runs the blocks that it is sent."""
    while (message := await ctx.receive("main")).label == "work":
        at, values = message.payload
        await _run_block(ctx, job["origin"], job["blocks"][at], values)
        await ctx.send("main", "done", values)
        if "helper" in job["blocks"][at]["checkpoints"]:
            await ctx.checkpoint()


for target in app, app.add_protocol("kept", "repairs.scr", keep_checkpoints=8):
    target.role("main", checkpoint_every=1)(main)
    target.role("helper", checkpoint_every=1)(helper)
