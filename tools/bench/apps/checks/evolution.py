"""Times two rollouts of the same waiting sessions: one of new code, and one that adds a role under a patch.

Every second session has passed the change, and must move with the patch off. The others must get it.
"""

import argparse
import asyncio
import time

import rekindle

from checks.rollout import SAMPLE, attach, until_all_wait, until_at_most
from harness import processes
from harness.cluster import Cluster
from harness.load import STALL_TIMEOUT
from harness.starts import start_many

APP = "review"


def is_early(number: int) -> bool:
    return number % 2 == 0


async def main(options: argparse.Namespace) -> bool:
    cluster, count = Cluster(options), options.sessions
    await cluster.start()
    client = rekindle.AsyncClient(await cluster.endpoints(), timeout=STALL_TIMEOUT)
    worker, durations, costs = await attach(cluster, "first", APP), [], []
    await start_many(cluster, client, APP, is_early, range(count), options.timeout)
    await until_all_wait(client, APP)
    for release in ("edited", "patched"):
        old, worker = worker, await attach(cluster, release, APP)
        old.terminate()
        await until_at_most(cluster, count - 1, APP)
        cpu, begun = processes.cpu_seconds(), time.monotonic()
        await until_at_most(cluster, 0, APP)
        await until_all_wait(client, APP)
        durations.append(time.monotonic() - begun)
        growth = processes.growth(cpu, processes.cpu_seconds(), 1000 / count)
        costs.append(sum(growth.values()))
        used = processes.describe(growth, "ms of CPU")
        memory = processes.describe(processes.growth({}, processes.memory_bytes(), 2**-20), "MiB")
        print(f"{release}: {count:,} sessions moved in {durations[-1]:.1f} s, each with {used}\n  memory: {memory}")
    slower, dearer = durations[1] / durations[0], costs[1] / costs[0]
    print(f"the change of the protocol took {slower:.2f} times as long, and {dearer:.2f} times the CPU time")

    async def finishes_rightly(number: int) -> bool:
        handle = client.session(f"{APP}-{number}")
        await handle.signal("approver", "approve")
        if is_early(number):
            await handle.send("written")
        return bool(await handle.result(STALL_TIMEOUT, or_paused=True) == ["patched", is_early(number)])

    # An odd step takes sessions of both kinds.
    return all(await asyncio.gather(*map(finishes_rightly, range(0, count, (count // SAMPLE) | 1))))
