"""A node with a large history beside one with none: memory, the rate of sessions, lookups, searches and restart."""

import argparse
import asyncio
import random
import statistics
import time
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from pathlib import Path

import rekindle

from checks.capacity import Capacity, receipt_input
from harness import processes
from harness.cluster import NODES, Cluster, endpoint
from harness.starts import start_many

LOOKUPS = 1000
CUSTOMERS = 100_000
"""`rekindle bench history` gives each session one of this many values of the label `customer`."""
RESTORED_NODE = len(NODES) + 1


@dataclass
class Figures:
    rate: float
    resident_mib: float


async def milliseconds(call: Callable[[int], Awaitable[object]], numbers: list[int]) -> str:
    times = []
    for number in numbers:
        begun = time.monotonic()
        await call(number)
        times.append(1000 * (time.monotonic() - begun))
    return f"median {statistics.median(times):.1f} ms, p99 {sorted(times)[len(times) * 99 // 100]:.1f} ms"


class FilledNode:
    """The only node of a cluster that is restored with `sessions` more finished sessions. It takes the place of node 1."""

    def __init__(self, options: argparse.Namespace, sessions: int) -> None:
        self.cluster, self.sessions = Cluster(options), sessions
        self.name = f"history-{sessions}"

    async def fill(self) -> None:
        begun = time.monotonic()
        flags = f"--app receipt --sessions {self.sessions} --data-dir {self.name} --advertise {endpoint(1)}"
        await self.cluster.cli("bench", "history", "backup", *flags.split())
        print(f"{self.sessions:,} sessions: written in {time.monotonic() - begun:.0f} s")

    async def start(self) -> float:
        """Returns the time until the node leads and answers."""
        begun = time.monotonic()
        flags = f"--id {RESTORED_NODE} --peers {RESTORED_NODE}={endpoint(1)} --data-dir {self.name}"
        command = [self.cluster.options.rekindle, "node", "start", *flags.split(), "--metrics", "127.0.0.1:7301"]
        self.cluster.nodes[1] = processes.spawn("nodes", self.name, *command, *self.cluster.options.node_options)
        await self.cluster.leader()
        await self.cluster.unfinished("receipt")
        return time.monotonic() - begun

    async def measure(self, agent: int) -> Figures:
        cluster, options = self.cluster, self.cluster.options
        await self.start()
        settled = await Capacity(cluster, options).settle(options.timeout)
        print(f"{self.sessions:,} sessions: indexing and compaction ended after {settled:.0f} s")
        cluster.start_agent(agent)
        async with rekindle.AsyncClient(endpoint(1), timeout=120) as client:
            await (await client.start("receipt", receipt_input(0), id="warm-up")).result(timeout=120)
            rates, started = [], 0
            for _ in range(3):
                begun, numbers = time.monotonic(), range(started, 10**9)
                count = await start_many(cluster, client, "receipt", receipt_input, numbers, options.seconds)
                rates.append(count / (time.monotonic() - begun))
                started += count
            if self.sessions:
                await self.read(client)
        figures = Figures(statistics.median(rates), cluster.resident_mib()[1])
        print(f"{self.sessions:,} sessions: {figures.rate:,.0f} sessions/s, {figures.resident_mib:,.0f} MiB resident")
        cluster.kill_agent(agent)
        cluster.kill_node(1)
        size = sum(file.stat().st_size for file in Path(self.name).rglob("*.sst"))
        seconds, counted = await self.start(), cluster.metrics(1)["history_bytes"]
        print(f"{self.sessions:,} sessions: restart after kill -9 in {seconds:.2f} s")
        print(f"{self.sessions:,} sessions: {size >> 20:,} MiB of tables for {counted / 2**20:,.0f} MiB of records")
        cluster.kill_node(1)
        return figures

    async def read(self, client: rekindle.AsyncClient) -> None:
        async def look_up(number: int) -> None:
            if (await client.session(f"filled-{number}").status()).input["order"] != number:
                raise ValueError(f"filled-{number} has another session's input")

        async def start_again(number: int) -> None:
            original = {"order": number, "customer": number % CUSTOMERS}
            if (await client.start("receipt", original, id=f"filled-{number}")).created:
                raise ValueError(f"filled-{number} has started twice")

        async def search(number: int) -> None:
            found = [it.id async for it in client.list(labels={"customer": str(number % CUSTOMERS)})]
            if found != [f"filled-{it}" for it in reversed(range(number % CUSTOMERS, self.sessions, CUSTOMERS))]:
                raise ValueError(f"the search for the customer of filled-{number} has found {len(found)} sessions")

        for name, call, count in ("lookup by id", look_up, LOOKUPS), ("start", start_again, 5), ("search", search, 50):
            numbers = [random.randrange(self.sessions) for _ in range(count)]
            print(f"{self.sessions:,} sessions: {name}: {await milliseconds(call, numbers)}")


async def main(options: argparse.Namespace) -> bool:
    cluster = Cluster(options)
    await cluster.start(agents=0)
    await cluster.deploy("receipt.py")
    await cluster.cli("cluster", "snapshot", "save", "backup")
    for node in NODES:
        cluster.kill_node(node)
    empty, full = FilledNode(options, 0), FilledNode(options, options.sessions)
    await asyncio.gather(empty.fill(), full.fill())
    after, before = await full.measure(agent=1), await empty.measure(agent=2)
    growth, ratio = after.resident_mib - before.resident_mib, after.rate / before.rate
    print(f"the history adds {growth:,.0f} MiB, and sessions run at {ratio:.2f} times the rate without it")
    return True
