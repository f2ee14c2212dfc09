"""Full load with a short `keep`: the nodes' memory and disk use and the sessions' latency must stay level.

In the last quarter, each may be at most 25% above its value in the second.
"""

import argparse
import asyncio
import contextlib
import statistics
import time
from pathlib import Path

import rekindle

from harness.cluster import NODES, Cluster
from harness.load import Clients

PERIODS = 20
MAX_GROWTH = 1.25
SAMPLE_INTERVAL = 1
"""Memory and disk use rise and fall with every flush and compaction, so a period reports the mean of many samples."""


async def order(client: rekindle.AsyncClient, number: int) -> float:
    """Returns the session's latency in milliseconds."""
    begun = time.monotonic()
    handle = await client.start("receipt", {"number": number}, id=f"receipt-{number}")
    if (result := await handle.result(timeout=120)) != {"number": number, "issued": True}:
        raise ValueError(f"receipt-{number} has the result {result!r}")
    return 1000 * (time.monotonic() - begun)


def disk_mib(node: int) -> float:
    size = 0
    for file in Path(f"n{node}", "db").iterdir():
        # A compaction may have deleted it.
        with contextlib.suppress(FileNotFoundError):
            size += file.stat().st_size
    return size / 2**20


async def sample_sizes(cluster: Cluster, sizes: list[tuple[float, float]]) -> None:
    """Appends the largest node's resident memory and disk use, until it is cancelled."""
    while True:
        sizes.append((max(cluster.resident_mib().values()), max(map(disk_mib, NODES))))
        await asyncio.sleep(SAMPLE_INTERVAL)


async def main(options: argparse.Namespace) -> bool:
    cluster = Cluster(options)
    await cluster.start()
    await cluster.deploy("receipt.py", keep_ms=1000 * options.keep_seconds)
    clients, seconds, samples = Clients(cluster, 1), options.seconds / PERIODS, []
    for period in range(1, PERIODS + 1):
        numbers = range(clients.next_number, 10**12)
        sizes: list[tuple[float, float]] = []
        sampler = asyncio.create_task(sample_sizes(cluster, sizes))
        latencies = sorted((await clients.run("soak", order, numbers, options.concurrency, seconds)).values())
        sampler.cancel()
        (memory, disk), p99 = zip(*sizes), latencies[len(latencies) * 99 // 100]
        samples.append((len(latencies) / seconds, statistics.mean(memory), statistics.mean(disk), p99))
        figures = (
            f"{len(latencies) / seconds:,.0f} sessions/s",
            f"{statistics.mean(memory):,.0f} MiB resident (at most {max(memory):,.0f})",
            f"{statistics.mean(disk):,.0f} MiB on disk (at most {max(disk):,.0f})",
            f"p99 {p99:.0f} ms",
        )
        print(f"after {period * seconds:.0f} s: {', '.join(figures)}")
    clients.close()
    quarter, is_level = PERIODS // 4, True
    for name, values in zip(("rate", "memory", "disk", "p99"), zip(*samples)):
        growth = statistics.mean(values[-quarter:]) / statistics.mean(values[quarter : 2 * quarter])
        print(f"{name}: the last quarter has {growth:.2f} times the mean of the second")
        # A node stores the sessions of the last `keep`, so the rate helps to interpret the disk use.
        is_level &= name == "rate" or growth <= MAX_GROWTH
    return is_level
