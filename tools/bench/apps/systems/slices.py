"""Measures W1 and W2 on one build of Rekindle in short slices, and passes the turn to another build after each."""

import argparse
import asyncio
import json
import statistics
import time
from collections.abc import Awaitable, Callable
from pathlib import Path

from programs import work
from systems.base import Conversation, System, progress_file
from systems.on_rekindle import AttachedRekindle, Rekindle
from systems.workloads import closed_loop, running

WARM_UP_SLICES = 4


async def latency(system: System) -> float:
    return 1000 * statistics.median(await closed_loop(system, "order", 1, system.options.seconds))


async def throughput(system: System) -> float:
    begun = time.monotonic()
    return len(await closed_loop(system, "order", 32, system.options.seconds)) / (time.monotonic() - begun)


async def rounds(system: System) -> float:
    progress = progress_file()
    async with running(system, Conversation(progress, False, "conversation")):
        first, begun = work.mark_count(progress), time.monotonic()
        await asyncio.sleep(system.options.seconds)
        return (work.mark_count(progress) - first) / (time.monotonic() - begun)


MEASURES: dict[str, Callable[[System], Awaitable[float]]] = {
    "W1.single": latency,
    "W1.concurrent": throughput,
    "W2.plain": rounds,
}


async def main(options: argparse.Namespace) -> bool:
    """Takes each turn from the FIFO `options.turn`, passes it to `options.next`, and writes the figures to `options.out`."""
    system = AttachedRekindle(options) if options.attached else Rekindle(options)
    await system.start()
    figures: dict[str, list[float]] = {name: [] for name in options.workloads}
    with open(options.turn, "r+b", buffering=0) as turn, open(options.next, "r+b", buffering=0) as following:
        for name, values in figures.items():
            for _ in range(WARM_UP_SLICES + options.slices):
                await asyncio.to_thread(turn.read, 1)
                values.append(await MEASURES[name](system))
                following.write(b".")
            del values[:WARM_UP_SLICES]
        # Stopping this cluster must not disturb the other's last slice.
        await asyncio.to_thread(turn.read, 1)
        following.write(b".")
    Path(options.out).write_text(json.dumps(figures))
    return True
