"""One of three copies flips bits while the other two are killed. The result and each side effect must be exact."""

import argparse
import asyncio
import contextlib
import itertools
import json
import random
import re
import time

import psutil
import rekindle

from harness import processes
from harness.cluster import Cluster
from programs import rounds, work
from systems.base import progress_file


async def kill_copies(job: rounds.Job, kills: int, killed: list[int]) -> None:
    """Kills copy 0 or 1 at intervals, each time after both have caught up."""
    after = 0

    def healthy() -> list[int] | None:
        pids = {mark.counted: mark.pid for mark in work.marks(job.progress) if mark.round > after}
        return [pids[0], pids[1]] if {0, 1} <= pids.keys() else None

    for _ in range(kills):
        after = work.mark_count(job.ledger) + max(3, job.rounds // (2 * kills))
        victim = random.choice(await processes.until(healthy, "both correct copies", timeout=600, interval=0.1))
        with contextlib.suppress(psutil.NoSuchProcess):
            processes.kill(victim)
            killed.append(victim)


async def main(options: argparse.Namespace) -> bool:
    cluster = Cluster(options)
    await cluster.start()
    await cluster.deploy("rounds.py", {"WORKER": json.dumps({"replicas": 3})})
    client = rekindle.AsyncClient(await cluster.endpoints())
    job = rounds.Job(options.rounds, progress_file(), progress_file(), flip_rate=options.flip_rate)
    started = time.monotonic()
    handle = await client.start("rounds", job)
    killed: list[int] = []
    killer = asyncio.create_task(kill_copies(job, options.kills, killed))
    result = await handle.result(or_paused=True)
    killer.cancel()
    print(f"{job.rounds:,} rounds in {time.monotonic() - started:.1f} s, with {len(killed)} kills")

    totals = list(itertools.accumulate(range(1, job.rounds + 1), rounds.fold, initial=0))
    effects = [(mark.round, mark.counted) for mark in work.marks(job.ledger)]
    is_exact, is_once = result == totals[-1], effects == list(enumerate(totals))[1:]
    print(
        f"the result is exact: {is_exact}; each of {len(effects):,} side effects is right and happened once: {is_once}"
    )

    causes = [recovery.cause for recovery in (await handle.status()).recoveries]
    faulty = {mark.pid for mark in work.marks(job.progress) if mark.counted == 2}
    reports = [re.match(r"copy 2 of role `worker` \(agent `agent-1`, process (\d+)\) disagreed", it) for it in causes]
    named = sum(bool(report and int(report[1]) in faulty) for report in reports)
    print(f"{named} of the last {len(causes)} recoveries name the faulty copy; the last is: {''.join(causes[-1:])}")
    return is_exact and is_once and bool(killed) and 0 < named == len(causes)
