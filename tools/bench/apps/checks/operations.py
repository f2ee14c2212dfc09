"""What the nodes spend on a listing of a rare workflow, on `status()` and on a bulk cancellation, at two sizes.

At the larger size, a call may cost twice as much as at the smaller one. A cancellation may take one log entry per session.
"""

import argparse
from collections.abc import Awaitable, Callable

import rekindle

from checks.capacity import wait_until_idle
from harness import processes
from harness.cluster import Cluster
from harness.starts import start_many

MAX_RATIO = 2
MAX_ENTRIES_PER_CANCELLATION = 1
CALLS = 20
SLICES = 9
STEPS_RATIO = 100


async def node_ms(call: Callable[[], Awaitable[object]]) -> float:
    """The nodes' CPU time per call. It is that of the cheapest slice, because flushes and snapshots run meanwhile."""
    costs = []
    for _ in range(SLICES):
        before = processes.cpu_seconds()
        for _ in range(CALLS):
            await call()
        costs.append(processes.growth(before, processes.cpu_seconds(), 1000 / CALLS)["nodes"])
    return min(costs)


def compare(subject: str, costs: dict[int, float]) -> bool:
    """Prints the costs at two sizes, and returns whether their ratio is within the bound."""
    (few, small), (many, large) = costs.items()
    print(f"{subject}: {small:.2f} ms at {few:,}, {large:.2f} ms at {many:,}, ratio {large / small:.2f}", flush=True)
    return large <= MAX_RATIO * small


async def check_status(client: rekindle.AsyncClient, steps: int) -> bool:
    costs = {}
    for count in (steps // STEPS_RATIO, steps):
        handle = await client.start("operated.long", count)
        await wait_until_idle(client, "operated")
        costs[count] = await node_ms(handle.status)
        await handle.terminate()
    return compare("status(), by steps", costs)


async def check_listing(cluster: Cluster, client: rekindle.AsyncClient, options: argparse.Namespace) -> bool:
    """Half of the sessions finish, and the others wait."""
    for waits in (False, True):
        await client.start("operated.rare", waits)

    async def list_rare() -> None:
        if len(await client.list("operated.rare")) != 2:
            raise ValueError("the listing is wrong")

    costs: dict[int, float] = {}
    for count in (options.sessions // 10, options.sessions):
        numbers = range(max(costs, default=0), count)
        await start_many(cluster, client, "operated.common", lambda number: number % 2 == 0, numbers, options.timeout)
        await wait_until_idle(client, "operated")
        costs[count] = await node_ms(list_rare)
    return compare("listing a rare workflow, by sessions", costs)


async def check_cancellation(cluster: Cluster, client: rekindle.AsyncClient) -> bool:
    count = len(await client.list("operated.common", status="waiting", page_size=1000))
    first_entry = await cluster.progress()
    before = processes.cpu_seconds()
    await cluster.cli("session", "cancel", "--app", "operated.common")
    await wait_until_idle(client, "operated")
    cost = processes.describe(processes.growth(before, processes.cpu_seconds(), 1000 / count), "ms")
    entries = (await cluster.progress() - first_entry) / count
    print(f"cancelling {count:,} waiting sessions: {entries:.2f} log entries and {cost} for each")
    cancelled = len(await client.list("operated.common", status="cancelled", page_size=1000))
    return cancelled == count and entries <= MAX_ENTRIES_PER_CANCELLATION


async def main(options: argparse.Namespace) -> bool:
    cluster = Cluster(options)
    await cluster.start()
    await cluster.deploy("operated.py")
    client = rekindle.AsyncClient(await cluster.endpoints())
    verdicts = [
        await check_status(client, options.steps),
        await check_listing(cluster, client, options),
        await check_cancellation(cluster, client),
    ]
    return all(verdicts)
