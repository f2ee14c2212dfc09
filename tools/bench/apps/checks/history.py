"""A node with a large history beside one with none: memory, the rate of sessions, lookups, searches and restart.

It generates its sessions offline, and compares the nodes in alternating slices.
"""

import argparse
import asyncio
import random
import statistics
import time
from collections.abc import Awaitable, Callable
from pathlib import Path

import rekindle

from checks.capacity import Capacity, receipt_input
from harness.cluster import NODES, Cluster, endpoint
from harness.load import STALL_TIMEOUT
from harness.medians import median_with_interval
from harness.starts import start_many

LOOKUPS = 1000
CUSTOMERS = 100_000
"""`rekindle-bench history` gives each session one of this many values of the label `customer`."""
RESTORED_NODE = len(NODES) + 1


async def milliseconds(call: Callable[[int], Awaitable[object]], numbers: list[int]) -> str:
    times = []
    for number in numbers:
        begun = time.monotonic()
        await call(number)
        times.append(1000 * (time.monotonic() - begun))
    return f"median {statistics.median(times):.1f} ms, p99 {sorted(times)[len(times) * 99 // 100]:.1f} ms"


class FilledNode:
    """The only node of a cluster that is restored with `sessions` more finished sessions. It has the ports of `slot`."""

    def __init__(self, options: argparse.Namespace, sessions: int, slot: int) -> None:
        self.cluster, self.options, self.sessions, self.slot = Cluster(options), options, sessions, slot
        self.name = f"history-{sessions}"
        self.client = rekindle.AsyncClient(endpoint(slot), timeout=120)
        self.started = 0

    def report(self, text: str) -> None:
        print(f"{self.sessions:,} sessions: {text}")

    def resident_mib(self) -> float:
        return self.cluster.resident_mib()[self.slot]

    async def fill(self) -> None:
        begun = time.monotonic()
        flags = f"--app receipt --sessions {self.sessions} --data-dir {self.name} --advertise {endpoint(self.slot)}"
        await self.cluster.bench("history", "backup", *flags.split())
        self.report(f"written in {time.monotonic() - begun:.0f} s")

    async def start(self) -> float:
        """Returns the time until the node leads and answers."""
        begun = time.monotonic()
        flags = f"--id {RESTORED_NODE} --peers {RESTORED_NODE}={endpoint(self.slot)} --data-dir {self.name}"
        flags += f" --metrics {self.cluster.servers.metrics_addresses[self.slot]}"
        arguments = ["node", "start", *flags.split(), *self.options.node_options]
        self.cluster.nodes[self.slot] = self.cluster.servers.spawn(self.name, *arguments)
        await self.cluster.leader()
        await self.cluster.unfinished("receipt")
        return time.monotonic() - begun

    async def warm_up(self) -> None:
        await self.start()
        settled = await Capacity(self.cluster, self.options).settle(self.options.timeout)
        self.report(f"indexing and compaction ended after {settled:.0f} s")
        self.cluster.start_agent(self.slot, "--endpoints", endpoint(self.slot))
        await (await self.client.start("receipt", receipt_input(0), id="warm-up")).result(timeout=120)

    async def rate(self) -> float:
        """Runs sessions for one slice, and waits for the last of them."""
        begun, numbers = time.monotonic(), range(self.started, 10**9)
        count = await start_many(self.cluster, self.client, "receipt", receipt_input, numbers, self.options.seconds)
        self.started += count
        await asyncio.wait_for(self.drain(), STALL_TIMEOUT)
        return count / (time.monotonic() - begun)

    async def drain(self) -> None:
        while await self.cluster.unfinished("receipt"):
            await asyncio.sleep(0.05)

    async def restart(self) -> None:
        self.cluster.kill_agent(self.slot)
        self.cluster.kill_node(self.slot)
        size = sum(file.stat().st_size for file in Path(self.name).rglob("*.sst"))
        seconds, counted = await self.start(), self.cluster.metrics(self.slot)["history_bytes"]
        self.report(f"restart after kill -9 in {seconds:.2f} s")
        self.report(f"{size >> 20:,} MiB of tables for {counted / 2**20:,.0f} MiB of records")

    async def read(self) -> None:
        client = self.client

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
            self.report(f"{name}: {await milliseconds(call, numbers)}")


async def main(options: argparse.Namespace) -> bool:
    cluster = Cluster(options)
    await cluster.start(agents=0)
    await cluster.deploy("receipt.py")
    await cluster.cli("cluster", "snapshot", "save", "backup")
    for node in NODES:
        cluster.kill_node(node)
    full, empty = nodes = FilledNode(options, options.sessions, slot=1), FilledNode(options, 0, slot=2)

    def report_memory(when: str) -> None:
        large, small = full.resident_mib(), empty.resident_mib()
        print(f"{when}: the history adds {large - small:,.0f} MiB ({large:,.0f} against {small:,.0f} resident)")

    await asyncio.gather(empty.fill(), full.fill())
    for filled in nodes:
        await filled.warm_up()
    report_memory("after indexing")
    # The nodes take turns, so that a change in the machine's speed affects both.
    rates = [(await full.rate(), await empty.rate()) for _ in range(options.slices)]
    for filled, values in zip(nodes, zip(*rates)):
        filled.report(f"{statistics.median(values):,.0f} sessions/s")
    ratio = "{:.2f} ({:.2f} to {:.2f})".format(*median_with_interval([large / small for large, small in rates]))
    print(f"sessions run at {ratio} times the rate without the history")
    report_memory("after the load")
    await full.read()
    report_memory("after lookups and searches")
    for filled in nodes:
        await filled.restart()
    report_memory("after a restart")
    return True
