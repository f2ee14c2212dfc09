"""Kills a hosted worker ten times in quick succession, and compares each restart with the first, which has a spare."""

import argparse
import asyncio
import json
import os
import signal
import statistics
import time

import rekindle

from harness import processes
from harness.cluster import Cluster
from programs import rounds, work
from systems.base import progress_file

KILLS = 10
POLL_INTERVAL = 0.002
SETTLE_SECONDS = 3


async def kill(progress: str) -> tuple[float, float]:
    """Returns when the worker was killed, and when its successor began its first new round."""
    seen = work.mark_count(progress) - 1
    victim, killed = work.marks(progress, seen)[-1].pid, time.monotonic()
    # `processes.kill` would first measure all processes, which takes as long as a restart.
    os.kill(victim, signal.SIGKILL)

    def next_round() -> work.Mark | None:
        marks = work.marks(progress, seen)
        last = max(mark.round for mark in marks if mark.pid == victim)
        return next((mark for mark in marks if mark.round > last), None)

    return killed, (await processes.until(next_round, "the next round", interval=POLL_INTERVAL)).time


async def series(client: rekindle.AsyncClient, interval: float) -> list[float]:
    """Returns the milliseconds of each restart. A kill waits for the previous restart."""
    progress, restarts = progress_file(), []
    handle = await client.start("rounds", rounds.Job(10**9, progress, pause=0.002))
    await processes.until(lambda: work.mark_count(progress), "the first round")
    await asyncio.sleep(SETTLE_SECONDS)
    for _ in range(KILLS):
        killed, resumed = await kill(progress)
        restarts.append(1000 * (resumed - killed))
        await asyncio.sleep(max(killed + interval, resumed + interval / 5) - time.monotonic())
    await handle.terminate()
    return restarts


async def main(options: argparse.Namespace) -> bool:
    cluster = Cluster(options)
    await cluster.start()
    client = rekindle.AsyncClient(await cluster.endpoints())
    for name, fork in (("forked", "1"), ("cold", "0")):
        await cluster.deploy("rounds.py", {"WORKER": json.dumps({"checkpoint_every": 20}), "REKINDLE_FORK": fork})
        runs = [await series(client, options.interval_ms / 1000) for _ in range(options.repeats)]
        medians = [statistics.median(restarts) for restarts in zip(*runs, strict=True)]
        print(f"{name}: medians of {len(runs)} series, in ms: {' '.join(f'{it:.1f}' for it in medians)}")
        print(f"  the slowest restart takes {max(medians) / medians[0]:.1f} times as long as the first; the goal is 5")
    return True
