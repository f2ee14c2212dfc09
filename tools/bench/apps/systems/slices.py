"""Measures one build of Rekindle in short slices, and passes the turn to another build after each."""

import argparse
import asyncio
import json
import statistics
import time
from collections.abc import AsyncIterator
from pathlib import Path

from harness import processes
from programs import work
from systems.base import Conversation, System, progress_file
from systems.on_rekindle import AttachedRekindle, Rekindle
from systems.workloads import REPLAYED_STEPS, closed_loop, running, step_time

WARM_UP_SLICES = 4
WAITING_SESSIONS = 200
# Long enough for waiting sessions to leave the agent, and for heartbeats to slow down.
SETTLING_SECONDS = 5


async def latency(system: System, variant: str) -> AsyncIterator[float]:
    while True:
        yield 1000 * statistics.median(await closed_loop(system, variant, 1, system.options.seconds))


async def throughput(system: System, variant: str) -> AsyncIterator[float]:
    await closed_loop(system, variant, 1, 0.01)
    while True:
        begun = time.monotonic()
        yield len(await closed_loop(system, variant, 32, system.options.seconds)) / (time.monotonic() - begun)


async def rounds(system: System, variant: str, large: bool = False) -> AsyncIterator[float]:
    while True:
        progress = progress_file()
        async with running(system, Conversation(progress, large, variant)):
            first, begun = work.mark_count(progress), time.monotonic()
            await asyncio.sleep(system.options.seconds)
            rate = (work.mark_count(progress) - first) / (time.monotonic() - begun)
        yield rate * (work.ARRAY_BYTES / 1e6 if large else 1)


async def steps(system: System, readonly: bool) -> AsyncIterator[float]:
    while True:
        yield await step_time(system, "embedded", readonly, max(1, round(system.options.seconds * 1000)))


async def replays(system: System) -> AsyncIterator[float]:
    async for seconds in system.replays(REPLAYED_STEPS, "embedded"):
        yield seconds * 1e6 / REPLAYED_STEPS


async def idle(system: System) -> AsyncIterator[float]:
    progress = progress_file()
    for _ in range(WAITING_SESSIONS):
        await system.wait_for_approval(progress)
    await processes.until(lambda: work.mark_count(progress) >= WAITING_SESSIONS, "all sessions to wait")
    await asyncio.sleep(SETTLING_SECONDS)
    while True:
        before, own, begun = processes.cpu_seconds(), time.process_time(), time.monotonic()
        await asyncio.sleep(system.options.seconds)
        # The client's share must not include the measurement itself.
        own = time.process_time() - own
        used = processes.growth(before, processes.cpu_seconds(), 1) | {"client": own}
        yield 100 * sum(used.values()) / (time.monotonic() - begun)


def measures(system: System) -> dict[str, AsyncIterator[float]]:
    """Returns the figures of each workload, one for each slice."""
    pipelined = "pipelined-order" if system.options.pipelined else "default-order"
    return {
        "W5.idle": idle(system),
        "W1.single": latency(system, "order"),
        "W1.concurrent": throughput(system, "order"),
        "W1.default.single": latency(system, "default-order"),
        "W1.default.concurrent": throughput(system, "default-order"),
        "W1.pipelined.single": latency(system, pipelined),
        "W1.pipelined.concurrent": throughput(system, pipelined),
        "W2.plain": rounds(system, "conversation"),
        "W2.stored": rounds(system, "stored-conversation"),
        "W3": rounds(system, "conversation", large=True),
        "W1.served.concurrent": throughput(system, "served"),
        "W1.embedded.single": latency(system, "embedded"),
        "W6.embedded.idempotent": steps(system, readonly=False),
        "W6.embedded.readonly": steps(system, readonly=True),
        "W6.replay": replays(system),
    }


async def main(options: argparse.Namespace) -> bool:
    """Takes each turn from the FIFO `options.turn`, passes it to `options.next`, and writes the figures to `options.out`."""
    system = AttachedRekindle(options) if options.attached else Rekindle(options)
    await system.start()
    slices = measures(system)
    figures: dict[str, list[float]] = {name: [] for name in options.workloads}
    with open(options.turn, "r+b", buffering=0) as turn, open(options.next, "r+b", buffering=0) as following:
        for name, values in figures.items():
            for _ in range(WARM_UP_SLICES + options.slices):
                await asyncio.to_thread(turn.read, 1)
                values.append(await anext(slices[name]))
                following.write(b".")
            del values[:WARM_UP_SLICES]
        # Stopping this cluster must not disturb the other's last slice.
        await asyncio.to_thread(turn.read, 1)
        following.write(b".")
    Path(options.out).write_text(json.dumps(figures))
    return True
