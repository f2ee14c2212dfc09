"""Replaces the attached worker of many waiting sessions twice, and times their move, and starts and signals meanwhile."""

import argparse
import asyncio
import itertools
import statistics
import subprocess
import sys
import time
from collections import defaultdict
from typing import Any

import rekindle

from harness import processes
from harness.cluster import Cluster
from harness.load import STALL_TIMEOUT
from harness.starts import start_many

APP = "subscription"
SAMPLE = 100
PROBE_INTERVAL = 0.05
BASELINE_SECONDS = 5
POLL_INTERVAL = 0.25
EVICTION_SECONDS = 0.325
OLDER_PROBES = 300
LAST_RELEASE = "third"


async def attach(cluster: Cluster, release: str, app: str = APP) -> subprocess.Popen[bytes]:
    command = [sys.executable, "-m", "rekindle", "worker", f"programs.{app}:app", "--version", release]
    worker = processes.spawn("workers", "worker", *command, env=cluster.servers.environment | {"RELEASE": release})
    await processes.until(lambda: f":{worker.pid} " in cluster.servers.cli("app", "workers").stdout, "the worker")
    return worker


async def until_all_wait(client: rekindle.AsyncClient, app: str = APP) -> None:
    while await client.list(app, status=["queued", "running"], page_size=1000):
        await asyncio.sleep(POLL_INTERVAL)


async def median_latencies(
    client: rekindle.AsyncClient, older: list[rekindle.AsyncHandle[Any]], end: asyncio.Task[None]
) -> dict[str, float]:
    """Probes at a fixed rate, and uses up `older`. A closed loop would send most probes while the cluster is fast."""
    latencies: dict[str, list[float]] = defaultdict(list)

    async def start() -> None:
        begun = time.monotonic()
        await (await client.start(APP, False)).result(STALL_TIMEOUT, or_paused=True)
        latencies["a new session"].append(time.monotonic() - begun)

    async def signal(kind: str, session: rekindle.AsyncHandle[Any]) -> None:
        begun = time.monotonic()
        await session.send("end")
        await session.result(STALL_TIMEOUT, or_paused=True)
        latencies[kind].append(time.monotonic() - begun)

    async def signal_newer() -> None:
        session = await client.start(APP, True)
        await asyncio.sleep(EVICTION_SECONDS)
        await signal("a signal to a session of the current version", session)

    async def signal_older() -> None:
        if older:
            await signal("a signal to a session that has yet to move", older.pop())

    probes, kinds = [], itertools.cycle((start, signal_newer, signal_older))
    while not end.done():
        probes.append(asyncio.create_task(next(kinds)()))
        await asyncio.sleep(PROBE_INTERVAL)
    end.result()
    await asyncio.gather(*probes)
    return {kind: 1000 * statistics.median(seconds) for kind, seconds in sorted(latencies.items())}


async def until_at_most(cluster: Cluster, count: int, app: str = APP) -> None:
    """Waits until so many sessions remain on earlier revisions."""
    while await cluster.unfinished(app, only_earlier=True) > count:
        await asyncio.sleep(POLL_INTERVAL)


async def stop_version(cluster: Cluster, worker: subprocess.Popen[bytes]) -> None:
    """Stops the worker that all waiting sessions have, and returns when the first of them has moved."""
    count = await cluster.unfinished(APP, only_earlier=True)
    worker.terminate()
    await until_at_most(cluster, count - 1)


async def main(options: argparse.Namespace) -> bool:
    cluster, count = Cluster(options), options.sessions
    await cluster.start()
    client = rekindle.AsyncClient(await cluster.endpoints(), timeout=STALL_TIMEOUT)
    worker = await attach(cluster, "first")
    await start_many(cluster, client, APP, lambda _: True, range(count), options.timeout)
    await until_all_wait(client)

    old, worker = worker, await attach(cluster, "second")
    entries = await cluster.progress()
    await stop_version(cluster, old)
    cpu, begun = processes.cpu_seconds(), time.monotonic()
    await until_at_most(cluster, 0)
    await until_all_wait(client)
    duration, entries = time.monotonic() - begun, await cluster.progress() - entries
    used = processes.describe(processes.growth(cpu, processes.cpu_seconds(), 1000 / count), "ms of CPU")
    print(f"{count:,} sessions moved in {duration:.1f} s, each with {entries / count:.2f} log entries and {used}")

    # The newest sessions move last.
    older = [await client.start(APP, True) for _ in range(OLDER_PROBES)]
    await until_all_wait(client)
    old, worker = worker, await attach(cluster, LAST_RELEASE)
    before = await median_latencies(client, older, asyncio.create_task(asyncio.sleep(BASELINE_SECONDS)))
    await stop_version(cluster, old)
    begun = time.monotonic()
    during = await median_latencies(client, older, asyncio.create_task(until_at_most(cluster, 0)))
    print(f"beside probes, they moved in {time.monotonic() - begun:.1f} s; median latencies before and meanwhile:")
    for kind, latency in during.items():
        print(f"  {kind}: {before[kind]:.1f} and {latency:.1f} ms; ratio {latency / before[kind]:.2f}")

    async def finish(number: int) -> object:
        await client.session(f"{APP}-{number}").send("end")
        return await client.session(f"{APP}-{number}").result(STALL_TIMEOUT, or_paused=True)

    sample = range(0, options.sessions, max(options.sessions // SAMPLE, 1))
    return set(await asyncio.gather(*map(finish, sample))) == {LAST_RELEASE}
