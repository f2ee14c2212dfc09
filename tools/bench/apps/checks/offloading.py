"""What offloaded sessions cost beside sessions in memory: a node's memory, its restart, a catch-up, and a wake-up.

It copies one waiting session offline into two nodes, of which one has the copies offloaded.
"""

import argparse
import asyncio
import random
import shutil
import statistics
import time
from pathlib import Path

from checks.capacity import Capacity, wait_until_idle
from checks.history import RESTORED_NODE, FilledNode
from harness import processes
from harness.cluster import Cluster, endpoint

SHAPES = {"order": (3, 200), "chat": (10, 2000)}
"""The number of steps, and the size of each result."""
NEVER = ("--offload-after", "1000d")
SAMPLE = 300
EMPTY_SLOT, MEMORY_SLOT, DISK_SLOT, JOINER_SLOT = 1, 2, 3, 4


class WaitingNode(FilledNode):
    """The only node of a cluster that is restored with copies of a waiting session."""

    def __init__(self, options: argparse.Namespace, shape: str, sessions: int, slot: int) -> None:
        options = argparse.Namespace(**{**vars(options), "node_options": [*options.node_options, *NEVER]})
        super().__init__(options, sessions, slot)
        self.shape, self.name = shape, f"{shape}-{slot}"
        self.costs: dict[str, float] = {}

    def report(self, text: str) -> None:
        print(f"{self.sessions:,} {self.shape}s {'offloaded' if self.slot == DISK_SLOT else 'in memory'}: {text}")

    async def fill(self) -> None:
        flags = f"--session {self.shape} --sessions {self.sessions} --data-dir {self.name}"
        flags += f" --advertise {endpoint(self.slot)}" + (" --offload" if self.slot == DISK_SLOT else "")
        await self.cluster.bench("waiting", "backup", *flags.split())

    async def measure_restart(self, empty_mib: float) -> None:
        await self.start()
        await Capacity(self.cluster, self.options).settle()
        self.cluster.kill_node(self.slot)
        seconds = await self.start()
        await Capacity(self.cluster, self.options).settle()
        metrics, resident = self.cluster.metrics(self.slot), self.resident_mib()
        if (metrics["offloaded_sessions"] >= self.sessions) != (self.slot == DISK_SLOT):
            raise ValueError(f"{metrics['offloaded_sessions']:,.0f} of {self.sessions:,} sessions are offloaded")
        self.costs["memory, bytes"] = (resident - empty_mib) * 2**20 / self.sessions
        self.costs["restart, µs"] = 1e6 * seconds / self.sessions
        disk = sum(file.stat().st_size for file in Path(self.name).rglob("*.sst"))
        estimate = metrics["unfinished_bytes"] / self.sessions
        self.report(f"{resident:,.0f} MiB resident; per session {estimate:,.0f} bytes of the limit")
        self.report(f"{disk / self.sessions:,.0f} bytes per session on disk; a restart takes {seconds:.1f} s")

    async def measure_catch_up(self) -> None:
        servers, target, begun = self.cluster.servers, await self.cluster.progress(), time.monotonic()
        flags = f"--listen {endpoint(JOINER_SLOT)} --join {endpoint(self.slot)} --data-dir joiner --vote-after 1000d"
        servers.metrics_addresses["joiner"] = address = endpoint(JOINER_SLOT + 100)
        joiner = servers.spawn("joiner", "node", "start", *flags.split(), "--metrics", address)
        await processes.until(
            lambda: servers.scrape("joiner", 5).get("rekindle_applied_index", 0) >= target, "the catch-up", 1800
        )
        self.costs["catch-up, µs"] = 1e6 * (time.monotonic() - begun) / self.sessions
        await self.cluster.cli("cluster", "remove", str(RESTORED_NODE + 1), "--endpoints", endpoint(self.slot))
        processes.kill(joiner.pid)
        joiner.wait()
        shutil.rmtree("joiner")

    async def wake(self, id: str) -> tuple[float, str]:
        """Returns the milliseconds until the result, and the part of the result that comes from the journal."""
        handle, begun = self.client.session(id), time.monotonic()
        await handle.send("end", id)
        answer, steps = await handle.result(timeout=60, or_paused=True)
        if answer != id:
            raise ValueError(f"{id} has the answer {answer!r}")
        return 1000 * (time.monotonic() - begun), steps

    def stop(self) -> None:
        for agent in list(self.cluster.agents):
            self.cluster.kill_agent(agent)
            shutil.rmtree(f"agent-{agent}")
        self.cluster.kill_node(self.slot)
        shutil.rmtree(self.name)


async def save_templates(options: argparse.Namespace) -> None:
    cluster = Cluster(options)
    await cluster.start()
    await cluster.deploy("waiting.py", evict_after_ms=1)
    client = Capacity(cluster, options).client
    for shape, plan in SHAPES.items():
        await client.start("waiting.wait", plan, id=shape)
    await wait_until_idle(client, "waiting")
    await cluster.cli("cluster", "snapshot", "save", "backup")
    cluster.kill_agent(1)
    for node in list(cluster.nodes):
        cluster.kill_node(node)


async def measure_wake_ups(nodes: list[WaitingNode]) -> None:
    """Wakes a sample of each node's sessions in turns. Each must replay the steps of the session that it was copied from."""
    for node in nodes:
        node.cluster.start_agent(node.slot, "--endpoints", endpoint(node.slot))
    expected = [(await node.wake(node.shape))[1] for node in nodes]
    count = min(SAMPLE, *(node.sessions for node in nodes))
    times: list[list[float]] = [[] for _ in nodes]
    for numbers in zip(*(random.sample(range(node.sessions), count) for node in nodes), strict=True):
        for node, number, steps, own in zip(nodes, numbers, expected, times, strict=True):
            milliseconds, replayed = await node.wake(f"filled-{number}")
            if replayed != steps:
                raise ValueError(f"filled-{number} has not replayed its steps")
            own.append(milliseconds)
    for node, own in zip(nodes, times, strict=True):
        node.costs["median wake-up, µs"] = 1000 * statistics.median(own)


async def main(options: argparse.Namespace) -> bool:
    await save_templates(options)
    empty = WaitingNode(options, "order", 0, EMPTY_SLOT)
    await empty.fill()
    await empty.start()
    await asyncio.sleep(options.rest)
    empty_mib = empty.resident_mib()
    empty.stop()
    for shape, sessions in (("order", options.orders), ("chat", options.chats)):
        # More sessions in memory would be offloaded for the shortage of memory.
        in_memory = min(sessions, 600_000_000 // (1500 + 2 * SHAPES[shape][0] * (SHAPES[shape][1] + 400)))
        nodes = [WaitingNode(options, shape, in_memory, MEMORY_SLOT), WaitingNode(options, shape, sessions, DISK_SLOT)]
        for node in nodes:
            await node.fill()
            await node.measure_restart(empty_mib)
        await measure_wake_ups(nodes)
        for node in nodes:
            await node.measure_catch_up()
            node.stop()
        for name, cost in nodes[0].costs.items():
            offloaded = nodes[1].costs[name]
            print(
                f"per {shape}, {name}: {offloaded:,.0f} offloaded, {cost:,.0f} in memory, ratio {offloaded / cost:.3f}"
            )
    return True
