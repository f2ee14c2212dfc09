"""The time from the start request to the result, for a gather and for a pool with one item per member."""

import argparse
import time
from pathlib import Path

import rekindle

from checks import pool as pools
from harness import processes
from harness.cluster import Cluster
from programs import pool
from systems.base import unique

GOAL_SECONDS = 2
WARM_UP_MEMBERS = 8


async def gather(client: rekindle.AsyncClient, members: int) -> bool:
    handle = await client.start("gather", id=unique("gather"), sizes={"member": members})
    return bool(await handle.result(or_paused=True) == members * (members + 1) // 2)


async def dispatch(client: rekindle.AsyncClient, members: int) -> bool:
    job = pools.create(members)
    handle = await client.start("pool", job, id=unique("pool"), sizes={"worker": members})
    await handle.result(or_paused=True)
    rows = sorted(pool.ROW.iter_unpack(Path(job.output).read_bytes()))
    return rows == [(item, pool.score(item)) for item in range(members)]


async def main(options: argparse.Namespace) -> bool:
    cluster = Cluster(options)
    await cluster.start()
    client = rekindle.AsyncClient(await cluster.endpoints(), timeout=120)
    passed = True
    for name, run in (("gather", gather), ("pool", dispatch)):
        await cluster.deploy(f"{name}.py")
        # The first session starts the worker processes, whose number does not grow beyond this size.
        for members in (WARM_UP_MEMBERS, *(max(options.members // part, 1) for part in (8, 4, 2, 1))):
            before, started = processes.cpu_seconds(), time.monotonic()
            passed &= await run(client, members)
            seconds = time.monotonic() - started
            cpu = processes.describe(processes.growth(before, processes.cpu_seconds(), 1), "s")
            print(f"{name} of {members:,}: {seconds:.2f} s; CPU {cpu}")
        print(f"{name}: the goal of under {GOAL_SECONDS} s is {'met' if seconds < GOAL_SECONDS else 'missed'}")
    return passed
