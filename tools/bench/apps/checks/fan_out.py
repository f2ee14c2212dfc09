"""The CPU time per item of a gather, at two sizes."""

import argparse
import asyncio

import rekindle

from harness import processes
from harness.cluster import Cluster

# A session buffers at most 1,024 signals.
SIGNAL_BATCH = 1000


async def send_signals(handle: rekindle.AsyncHandle, count: int) -> None:
    taken = aiter(handle.outputs(follow=True))
    for first in range(0, count, SIGNAL_BATCH):
        batch = range(first, min(first + SIGNAL_BATCH, count))
        await asyncio.gather(*(handle.send("item", number) for number in batch))
        await handle.send("batch", len(batch))
        await anext(taken)


async def main(options: argparse.Namespace) -> bool:
    cluster = Cluster(options)
    await cluster.start()
    await cluster.deploy("fan_out.py")
    client = rekindle.AsyncClient(await cluster.endpoints())
    is_exact = True
    for kind in options.kinds:
        costs = []
        # The first run starts the workers. The others have equally many items, so both include snapshots and flushes.
        for count, sessions in ((10, 1), (options.items // 10, 10), (options.items, 1)):
            before = processes.cpu_seconds()
            for _ in range(sessions):
                handle = await client.start("fan-out.gather", (kind, count))
                if kind == "signals":
                    await send_signals(handle, count)
                is_exact &= await handle.result(or_paused=True) == sum(range(count))
            costs.append(processes.growth(before, processes.cpu_seconds(), 1000 / count / sessions))
        _, small, large = costs
        print(f"{kind}, per item of {options.items // 10:,}: {processes.describe(small, 'ms')}")
        print(f"{kind}, per item of {options.items:,}: {processes.describe(large, 'ms')}")
        print(f"{kind}: {sum(large.values()) / sum(small.values()):.2f} times the CPU per item", flush=True)
    return is_exact
