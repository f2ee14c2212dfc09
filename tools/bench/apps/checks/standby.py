"""Kills a worker that loads slowly, with and without a standby, and measures the time until its next new round."""

import argparse
import asyncio
import json
import statistics

import rekindle

from harness import processes
from harness.cluster import Cluster
from programs import rounds, work
from systems.base import progress_file


async def crash(progress: str, timeout: float) -> float:
    """Returns the seconds from the kill to the first round that the killed process had not begun."""
    victim = work.marks(progress)[-1].pid
    killed = processes.kill(victim)

    def next_event() -> work.Mark | None:
        marks = work.marks(progress)
        last = max(mark.round for mark in marks if mark.pid == victim)
        return next((mark for mark in marks if mark.round > last), None)

    return (await processes.until(next_event, "the next round", timeout, interval=0.25)).time - killed


async def measure(cluster: Cluster, options: argparse.Namespace, standby: int, crashes: int) -> list[float]:
    progress, loads, timeout = progress_file(), progress_file(), 60 + 2 * options.load
    settings = {"standby": standby, "checkpoint_every": 20}
    await cluster.deploy(
        "rounds.py", {"WORKER": json.dumps(settings), "LOADS": loads, "LOAD_SECONDS": str(options.load)}
    )
    client = rekindle.AsyncClient(await cluster.endpoints())
    handle = await client.start("rounds", rounds.Job(10**9, progress, pause=0.005))
    await processes.until(lambda: work.mark_count(progress), "the first round", timeout)

    async def wait_for_loads(count: int) -> None:
        await processes.until(lambda: work.mark_count(loads) >= count, "a standby", timeout)
        # The mark precedes `hello`, and the general spare needs a moment too.
        await asyncio.sleep(2)

    delays = []
    for earlier in range(crashes):
        await wait_for_loads(1 + standby + earlier)
        delays.append(await crash(progress, timeout))
    await handle.terminate()
    return delays


async def main(options: argparse.Namespace) -> bool:
    cluster = Cluster(options)
    await cluster.start()
    [cold] = await measure(cluster, options, 0, 1)
    warm = await measure(cluster, options, 1, options.crashes)
    median = statistics.median(warm)
    print(f"without a standby: {cold * 1000:,.0f} ms")
    print(f"with a standby: median {median * 1000:.1f} ms, at most {max(warm) * 1000:.1f} ms in {len(warm)} crashes")
    print(f"{cold / median:,.0f} times shorter; the goals are 50 ms and 100 times with a load of 10 s")
    return bool(max(warm) < options.load <= cold)
