"""What waiting and finished sessions cost, and how long a node then takes to catch up and to restart.

It adds waiting and then finished one-role sessions. A follower misses half of the finished ones, installs a snapshot
and becomes the leader. Then another node is killed and restarted.
"""

import argparse
import asyncio
import functools
import random
import time
from pathlib import Path

import rekindle

from harness import processes
from harness.cluster import NODES, Cluster, endpoint
from harness.load import STALL_TIMEOUT, Meter
from harness.starts import start_many

SAMPLE = 1000
# A node keeps 10,000 log entries before its snapshot and purges 1,000 at a time. It purges large entries sooner: when
# a later snapshot is 10 s younger than one that contains them.
KEPT_ENTRIES = 11_000
KEPT_SECONDS = 10
BUSY_CORES = 0.2
SETTLE_TIMEOUT = 120


def approval_input(number: int) -> object:
    """Odd sessions wait for a timer, and even ones for a signal."""
    return {"sleep_seconds": 86_400 * (number % 2)}


def receipt_input(number: int, padding: int = 0) -> object:
    return {"number": number, "note": "x" * padding}


async def wait_until_idle(client: rekindle.AsyncClient, app: str) -> None:
    async def is_busy() -> bool:
        async for _ in client.list(app, status=["queued", "running"], page_size=1):
            return True
        return False

    deadline = time.monotonic() + STALL_TIMEOUT
    while await is_busy():
        if time.monotonic() > deadline:
            raise TimeoutError(f"sessions of {app} are still queued or running")
        await asyncio.sleep(0.5)


class Capacity:
    def __init__(self, cluster: Cluster, options: argparse.Namespace) -> None:
        self.cluster = cluster
        self.options = options
        self.client = rekindle.AsyncClient([endpoint(node) for node in NODES], timeout=120)
        self.waiting = self.finished = 0

    async def settle(self, timeout: float = SETTLE_TIMEOUT) -> float:
        """Waits for the snapshots and compactions that follow a load, and returns how long they took."""
        begun = time.monotonic()
        while time.monotonic() < begun + timeout:
            cpu, start = processes.cpu_seconds(), time.monotonic()
            await asyncio.sleep(self.options.rest / 2)
            if processes.growth(cpu, processes.cpu_seconds(), 1 / (time.monotonic() - start))["nodes"] < BUSY_CORES:
                return start - begun
        return time.monotonic() - begun

    async def rest(self, name: str, before: dict[int, float]) -> dict[int, float]:
        """Reports CPU use at rest, and the growth of each node since `before`. Returns the nodes' memory."""
        print(f"{name}: the nodes stayed busy for {await self.settle():.0f} s")
        cpu, begun = processes.cpu_seconds(), time.monotonic()
        await asyncio.sleep(self.options.rest)
        shares = processes.growth(cpu, processes.cpu_seconds(), 100 / (time.monotonic() - begun))
        del shares["client"]
        memory = self.cluster.resident_mib()
        nodes = (f"node {node} {mib:,.0f} MiB ({mib - before.get(node, 0):+,.0f})" for node, mib in memory.items())
        print(f"{name}: at rest {processes.describe(shares, '% of a core')}")
        print(f"{name}: resident memory of {', '.join(nodes)}")
        return memory

    async def add_waiting(self) -> None:
        options, meter = self.options, Meter(self.cluster, await self.cluster.progress())
        numbers = range(options.waiting)
        self.waiting = await start_many(self.cluster, self.client, "approval", approval_input, numbers, options.seconds)
        await wait_until_idle(self.client, "approval")
        await meter.report("waiting", self.waiting)
        if (count := await self.cluster.unfinished("approval")) != self.waiting:
            raise ValueError(f"{count} of {self.waiting} sessions are waiting")

    async def add_finished(self, name: str, count: int) -> None:
        options, meter = self.options, Meter(self.cluster, await self.cluster.progress())
        numbers = range(self.finished, self.finished + count)
        added = await start_many(self.cluster, self.client, "receipt", receipt_input, numbers, options.seconds / 2)
        self.finished += added
        deadline = time.monotonic() + STALL_TIMEOUT
        while count := await self.cluster.unfinished("receipt"):
            if time.monotonic() > deadline:
                raise TimeoutError(f"{count} sessions have not finished")
            await asyncio.sleep(0.1)
        await meter.report(name, added)

    async def purge_log(self, index: int) -> None:
        """Runs short-lived sessions until the leader has dropped the entries that follow `index`."""
        await self.cluster.deploy("receipt.py", name="filler", keep_ms=1000)
        padded, started = functools.partial(receipt_input, padding=2048), 0
        snapshots, last_seen, deadline = {index}, 0.0, time.monotonic() + 90
        while (snapshot := await self.cluster.progress("snapshot_index")) < index + KEPT_ENTRIES:
            if snapshot > max(snapshots) and time.monotonic() > last_seen + KEPT_SECONDS:
                snapshots, last_seen = snapshots | {snapshot}, time.monotonic()
            if len(snapshots) > 3 or time.monotonic() > deadline:
                break
            started += await start_many(self.cluster, self.client, "filler", padded, range(started, started + 10**6), 1)
        print(
            f"the follower stopped at entry {index:,}; after {started:,} filler sessions the snapshot is at {snapshot:,}"
        )

    async def rejoin(self, name: str, node: int, *flags: str) -> None:
        """Starts a node and reports when it has applied what the leader had."""
        target, begun = await self.cluster.progress(), time.monotonic()
        self.cluster.start_node(node, *flags)
        await processes.until(lambda: self.cluster.metrics(node).get("applied_index", 0) >= target, name, 600)
        seconds, size = (
            time.monotonic() - begun,
            sum(file.stat().st_size for file in Path(f"n{node}").rglob("*.sst")),
        )
        print(
            f"{name}: {seconds:.2f} s, then {self.cluster.resident_mib()[node]:,.0f} MiB resident; {size >> 20:,} MiB of tables"
        )

    async def read_from(self, node: int) -> None:
        """Makes a node the leader, then reads old results and wakes waiting sessions."""
        await self.cluster.transfer_leader(node)
        orders = {0, self.finished - 1, *random.sample(range(self.finished), min(self.finished, SAMPLE))}
        approvals = random.sample(range(0, self.waiting, 2), min(self.waiting // 2, SAMPLE // 10))
        async with rekindle.AsyncClient(endpoint(node), timeout=120) as client:
            for number in orders:
                result = await client.session(f"receipt-{number}").result(timeout=60)
                if result != {"number": number, "note": "", "issued": True}:
                    raise ValueError(f"receipt-{number} has the result {result!r}")
            for number in approvals:
                handle = client.session(f"approval-{number}")
                await handle.signal("person", "decide", f"approved {number}")
                if (result := await handle.result(timeout=60, or_paused=True)) != f"approved {number}":
                    raise ValueError(f"approval-{number} has the result {result!r}")
        if await self.cluster.leader() != node:
            raise RuntimeError(f"node {node} lost the leadership during the reads")
        print(f"as the leader, node {node} returned {len(orders):,} old results and woke {len(approvals)} sessions")


async def main(options: argparse.Namespace) -> bool:
    cluster = Cluster(options)
    await cluster.start()
    # The default of one second would limit the load to 4,096 sessions per second and agent.
    await cluster.deploy("approval.py", evict_after_ms=1)
    await cluster.deploy("receipt.py")
    check = Capacity(cluster, options)
    memory = await check.rest("empty", {})

    await check.add_waiting()
    memory = await check.rest(f"{check.waiting:,} waiting", memory)

    # A follower misses the second half, so it has to obtain those results from the leader.
    await check.add_finished("finished, three nodes", options.finished // 2)
    leader = await cluster.leader()
    follower = next(node for node in NODES if node != leader)
    cluster.kill_node(follower)
    stopped_at = await cluster.progress("last_log_index")
    await check.add_finished("finished, two nodes", options.finished - options.finished // 2)
    await check.rest(f"{check.finished:,} finished", memory)

    await check.purge_log(stopped_at)
    log = Path(f"{follower}.log")
    logged = log.stat().st_size
    await check.rejoin("catch-up of the follower", follower, "--log", "warn,openraft=info")
    used_snapshot = b"install full snapshot" in log.read_bytes()[logged:]
    print(f"the follower caught up from {'a snapshot' if used_snapshot else 'the log: raise --finished'}")
    await check.read_from(follower)

    cluster.kill_node(leader)
    await check.rejoin("restart after kill -9", leader)
    return used_snapshot
