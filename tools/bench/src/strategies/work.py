"""The roles of `rekindle-bench strategies` in Python, with each piece of work as an idempotent step.

A session's input is the path of its plan. `part.rs` defines the plan and the marks.
"""

import asyncio
import functools
import json
import os
import signal
import socket
import time
from pathlib import Path
from typing import Any

import rekindle

PAGE = "x" * 1000


@functools.lru_cache(maxsize=1)
def read_plan(path: str) -> Any:
    return json.loads(Path(path).read_text(encoding="utf-8"))


def seconds(duration: dict[str, int]) -> float:
    return duration["secs"] + duration["nanos"] / 1e9


def mark(plan: Any, letter: bytes) -> None:
    with open(plan["marks"], "ab", buffering=0) as marks:
        marks.write(letter)


def download(port: int, milliseconds: int) -> str:
    with socket.socket() as server:
        server.connect(("127.0.0.1", port))
        server.sendall(b"GET /%d HTTP/1.0\r\n\r\n" % milliseconds)
        return b"".join(iter(lambda: server.recv(4096), b"")).partition(b"\r\n\r\n")[2].decode()


@rekindle.step(idempotent=True)
def work(path: str, role: str, units: int) -> str:
    plan, page = read_plan(path), PAGE
    duration = seconds(plan["unit"]) * units
    if role in plan["downloaders"]:
        page = download(plan["site"], round(duration * 1000))
    else:
        time.sleep(duration)
    mark(plan, b"k")
    return page


async def crash_if_due(plan: Any, role: str, step: int) -> None:
    for number, crash in enumerate(plan["crashes"]):
        if (crash["role"], crash["step"]) == (role, step) and not (spent := Path(plan["spent"], str(number))).exists():
            # The frames of earlier steps leave first. The delay is part of the crash, so it must not be a recorded timer.
            await asyncio.sleep(0)
            time.sleep(seconds(crash["after"]))
            spent.touch(exist_ok=False)
            os.kill(os.getpid(), signal.SIGKILL)


async def play(ctx: rekindle.Context, path: str) -> None:
    plan = read_plan(path)
    mark(plan, b"s")
    for number, step in enumerate(plan["steps"][ctx.role]):
        await crash_if_due(plan, ctx.role, number)
        if "Send" in step:
            units, peer, label = step["Send"]
            page = await work(path, ctx.role, units) if units else PAGE
            await ctx.send(peer, label, label + page[len(label) :])
            mark(plan, b"m")
        else:
            peer, label = step["Receive"]
            message = await ctx.receive(peer)
            mark(plan, b"r" if message.payload == label + PAGE[len(label) :] else b"w")


def build(name: str, roles: list[str]) -> rekindle.App:
    app = rekindle.App(name, protocol="work.scr")
    for role in roles:
        app.role(role)(play)
    return app
