"""Replaces the attached worker of many waiting sessions, at two sizes, and times their move and new sessions meanwhile."""

import argparse
import asyncio
import itertools
import statistics
import subprocess
import sys
import time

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


async def attach(cluster: Cluster, release: str, app: str = APP) -> subprocess.Popen[bytes]:
    command = [sys.executable, "-m", "rekindle", "worker", f"programs.{app}:app", "--version", release]
    worker = processes.spawn("workers", "worker", *command, env=cluster.servers.environment | {"RELEASE": release})
    await processes.until(lambda: f":{worker.pid} " in cluster.servers.cli("app", "workers").stdout, "the worker")
    return worker


async def median_latency(client: rekindle.AsyncClient, end: asyncio.Task[None]) -> float:
    """Starts sessions at a fixed rate. A closed loop would start most of them while the cluster is fast."""

    async def probe() -> float:
        begun = time.monotonic()
        await (await client.start(APP, False)).result(STALL_TIMEOUT, or_paused=True)
        return time.monotonic() - begun

    probes = []
    while not end.done():
        probes.append(asyncio.create_task(probe()))
        await asyncio.sleep(PROBE_INTERVAL)
    end.result()
    return 1000 * statistics.median(await asyncio.gather(*probes))


async def until_at_most(cluster: Cluster, count: int, app: str = APP) -> None:
    """Waits until so many sessions remain on earlier revisions."""
    while await cluster.unfinished(app, only_earlier=True) > count:
        await asyncio.sleep(POLL_INTERVAL)


async def main(options: argparse.Namespace) -> bool:
    cluster = Cluster(options)
    await cluster.start()
    client = rekindle.AsyncClient(await cluster.endpoints(), timeout=STALL_TIMEOUT)
    worker, durations = await attach(cluster, "0"), []
    for started, count in itertools.pairwise((0, max(options.sessions // 10, 1), options.sessions)):
        await start_many(cluster, client, APP, lambda _: True, range(started, count), options.timeout)
        while await client.list(APP, status=["queued", "running"], page_size=1000):
            await asyncio.sleep(1)
        old, worker = worker, await attach(cluster, str(count))
        before = await median_latency(client, asyncio.create_task(asyncio.sleep(BASELINE_SECONDS)))
        old.terminate()
        await until_at_most(cluster, count - 1)
        cpu, begun = processes.cpu_seconds(), time.monotonic()
        during = await median_latency(client, asyncio.create_task(until_at_most(cluster, 0)))
        durations.append(time.monotonic() - begun)
        used = processes.describe(processes.growth(cpu, processes.cpu_seconds(), 1000 / count), "ms of CPU")
        print(f"{count:,} sessions moved in {durations[-1]:.1f} s, each with {used}")
        print(f"  median latency of new sessions: {before:.1f} ms before, {during:.1f} ms meanwhile; ratio {during / before:.2f}")
    print(f"ten times the sessions took {durations[1] / durations[0]:.1f} times as long")

    async def finish(number: int) -> object:
        await client.session(f"{APP}-{number}").send("end")
        return await client.session(f"{APP}-{number}").result(STALL_TIMEOUT, or_paused=True)

    sample = range(0, options.sessions, max(options.sessions // SAMPLE, 1))
    return set(await asyncio.gather(*map(finish, sample))) == {str(options.sessions)}
