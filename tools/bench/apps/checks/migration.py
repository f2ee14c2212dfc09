"""A history that an earlier release wrote is migrated while the nodes are killed, and must be complete on each of them."""

import argparse
import asyncio
import contextlib
import random
import time

import rekindle

from checks.capacity import receipt_input, wait_until_idle
from harness import sandbox
from harness.cluster import NODES, Cluster, endpoint
from harness.starts import start_many

SAMPLE = 200
RAISE_TIMEOUT = 60


async def write_history(cluster: Cluster, client: rekindle.AsyncClient, sdk: str, sessions: int) -> None:
    await cluster.start()
    await cluster.deploy("receipt.py", {"PYTHONPATH": f"{sandbox.ROOT}:{sdk}"})
    await start_many(cluster, client, "receipt", receipt_input, range(sessions), float("inf"))
    await wait_until_idle(client, "receipt")
    cluster.kill_agent(1)
    for node in NODES:
        cluster.kill_node(node)


async def raise_level(cluster: Cluster) -> None:
    """Retries until the lease of the earlier release's agent has ended."""
    deadline = time.monotonic() + RAISE_TIMEOUT
    while time.monotonic() < deadline:
        with contextlib.suppress(RuntimeError):
            await cluster.cli("cluster", "level", "--raise")
            return
        await asyncio.sleep(0.5)
    await cluster.cli("cluster", "level", "--raise")


async def verify(cluster: Cluster, client: rekindle.AsyncClient, node: int, sessions: int) -> bool:
    await cluster.transfer_leader(node)
    listed = [it.id async for it in client.list("receipt", status="completed", page_size=1000)]
    missing = {f"receipt-{number}" for number in range(sessions)} - set(listed)
    wrong = 0
    for number in random.sample(range(sessions), min(SAMPLE, sessions)):
        handle = await client.start("receipt", receipt_input(number), id=f"receipt-{number}")
        wrong += handle.created or await handle.result(timeout=30) != {"number": number, "note": "", "issued": True}
    counted = int(cluster.metrics(node)["history_sessions"])
    print(f"node {node}: {counted:,} counted, {len(listed):,} listed, {len(missing):,} missing, {wrong} wrong or repeated")
    return counted == len(listed) == sessions and not missing and not wrong


async def main(options: argparse.Namespace) -> bool:
    binary, sdk = options.previous
    earlier = Cluster(argparse.Namespace(**vars(options) | {"rekindle": binary}))
    cluster, draws = Cluster(options), random.Random(options.seed)
    async with rekindle.AsyncClient([endpoint(node) for node in NODES], timeout=120) as client:
        await write_history(earlier, client, sdk, options.sessions)
        await cluster.start()
        print((await cluster.cli("cluster", "level")).splitlines()[0])
        await raise_level(cluster)
        raised = time.monotonic()
        for _ in range(options.kills):
            await asyncio.sleep(draws.uniform(0, options.kill_within))
            victims = draws.sample(NODES, draws.randint(1, len(NODES)))
            for node in victims:
                cluster.kill_node(node)
            print(f"killed nodes {sorted(victims)} {time.monotonic() - raised:.2f} s after the raise")
            for node in victims:
                cluster.start_node(node)
            await cluster.leader()
        print((await cluster.cli("cluster", "level")).splitlines()[0])
        return all([await verify(cluster, client, node, options.sessions) for node in NODES])
