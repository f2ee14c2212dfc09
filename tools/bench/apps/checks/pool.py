"""A pool under random kills, with one poison item; then the same pool with one slow worker.

Memory and disk use in the last quarter may be at most 25% above those in the second, plus 32 and 256 MiB.
"""

import argparse
import asyncio
import contextlib
import random
import statistics
from collections import Counter
from pathlib import Path

import psutil
import rekindle

from checks.faults import KINDS, inject
from harness import processes
from harness.cluster import Cluster
from programs import pool, work
from systems.base import progress_file, unique

GROWTH_LIMIT = 1.25
"""Of the last quarter of a run over its second quarter."""
SLOW_GOAL = 0.9


def create(items: int, poison: int = -1, item_seconds: float = 0) -> pool.Job:
    return pool.Job(items, progress_file(), progress_file(), poison, item_seconds)


async def run(client: rekindle.AsyncClient, job: pool.Job, workers: int) -> bool:
    """Runs a job, and returns whether the file has each item once and the poison item is the only dead letter."""
    handle = await client.start("pool", job, id=unique("pool"), sizes={"worker": workers})
    tally = await handle.result(type=pool.Tally, or_paused=True)
    rows = sorted(pool.ROW.iter_unpack(Path(job.output).read_bytes()))
    is_exact = rows == [(item, pool.score(item)) for item in range(job.items) if item != job.poison]
    print(f"{len(rows):,} rows of {job.items:,} items, each once: {is_exact}; dead letters: {tally.dead_letters}")
    return is_exact and tally.dead_letters == ([job.poison] if job.poison >= 0 else [])


def rate(job: pool.Job) -> float:
    """Items per second from the first row to the last, which leaves out the start of the processes."""
    first, *_, last = work.marks(job.progress)
    return (last.round - first.round) / (last.time - first.time)


def disk_bytes() -> int:
    total = 0
    for path in (*Path().glob("n[0-9]/**/*"), *Path().glob("agent-*/**/*"), *Path().glob("blobs/**/*")):
        with contextlib.suppress(OSError):
            total += path.stat().st_blocks * 512
    return total


def is_flat(name: str, samples: list[float], allowance: float) -> bool:
    """Compares medians, because kills and compactions make single samples jump."""
    quarter = len(samples) // 4
    medians = [statistics.median(samples[at * quarter : (at + 1) * quarter]) for at in range(4)]
    flat = medians[3] <= medians[1] * GROWTH_LIMIT + allowance
    print(f"{name} by quarter, MiB: {', '.join(f'{value / 2**20:.0f}' for value in medians)}; flat: {flat}")
    return flat


async def main(options: argparse.Namespace) -> bool:
    cluster = Cluster(options)
    await cluster.start(agents=2)
    await cluster.deploy("pool.py")
    client = rekindle.AsyncClient(await cluster.endpoints(), timeout=120)
    job, stop = create(options.items, random.Random(options.seed).randrange(options.items)), asyncio.Event()
    kills: Counter[str] = Counter()
    memory: list[float] = []
    disk: list[float] = []

    async def load() -> bool:
        try:
            return await run(client, job, options.workers)
        finally:
            stop.set()

    async def sample() -> None:
        while not stop.is_set():
            used = await asyncio.to_thread(processes.memory_bytes)
            # The number of worker processes varies with the kills, so the largest one stands for them.
            memory.append(used["nodes"] + used["agents"] + await asyncio.to_thread(largest_worker_bytes))
            disk.append(await asyncio.to_thread(disk_bytes))
            await asyncio.sleep(0.5)

    passed, *_ = await asyncio.gather(load(), sample(), inject(cluster, options, stop, kills))
    print(f"kills: {dict(kills)}; {rate(job):,.0f} items per second")
    if len(kills) < len(KINDS) or len(memory) < 8:
        print("the run was too short for every kind of kill: raise --items")
        passed = False
    else:
        # The Raft log grows until its next compaction.
        passed &= is_flat("memory", memory, 32 << 20) & is_flat("disk", disk, 256 << 20)

    seconds = options.item_ms / 1000
    ideal = (options.workers - 1 + 1 / pool.SLOWDOWN) / seconds
    job = create(round(ideal * options.slow_seconds), item_seconds=seconds)
    passed &= await run(client, job, options.workers)
    share = rate(job) / ideal
    verdict = "met" if share >= SLOW_GOAL else "missed"
    print(f"one slow worker: {share:.0%} of the ideal {ideal:,.0f} items per second; the goal of 90% is {verdict}")
    return passed


def largest_worker_bytes() -> int:
    sizes = [0]
    for group, process in processes.family():
        with contextlib.suppress(psutil.Error):
            sizes.append(process.memory_info().rss if group == "workers" else 0)
    return max(sizes)
