"""Among many sessions in one process, one segfaults. It must be paused, and all others must complete."""

import argparse
import asyncio
import time
from pathlib import Path

import rekindle

from harness import processes
from harness.cluster import Cluster
from harness.load import Meter
from programs import work
from systems.base import progress_file


async def main(options: argparse.Namespace) -> bool:
    cluster = Cluster(options)
    await cluster.start()
    await cluster.deploy("task.py")
    client = rekindle.AsyncClient(await cluster.endpoints())
    progress, gate, culprit = progress_file(), Path("gate").absolute(), options.sessions // 2
    meter = Meter(cluster, await cluster.progress())
    for number in range(options.sessions):
        task = {"number": number, "segfaults": number == culprit, "progress": progress, "gate": str(gate)}
        await client.start("task", task, id=f"task-{number}")
    await processes.until(lambda: work.mark_count(progress) >= options.sessions, "all sessions to run")
    pids = {mark.pid for mark in work.marks(progress)}
    print(f"{options.sessions:,} sessions are inside a step in {len(pids)} process")
    processes.cpu_seconds()
    gate.touch()
    opened = time.monotonic()

    async def outcome(number: int) -> tuple[object, float]:
        try:
            result = await client.session(f"task-{number}").result(timeout=120, or_paused=True)
        except rekindle.RekindleError as error:
            result = error
        return result, time.monotonic() - opened

    pending = asyncio.gather(*map(outcome, range(options.sessions)))
    while not pending.done():
        # A worker's CPU time can be read only while it lives.
        processes.cpu_seconds()
        await asyncio.sleep(0.25)
    outcomes = dict(enumerate(pending.result()))
    verdict, seconds = outcomes.pop(culprit)
    print(f"the culprit after {seconds:.1f} s: {verdict}")
    wrong = {number: result for number, (result, _) in outcomes.items() if result != number**2}
    slowest = max(seconds for _, seconds in outcomes.values())
    print(f"{len(outcomes) - len(wrong):,} of {len(outcomes):,} others completed, the last after {slowest:.1f} s")
    for number, result in list(wrong.items())[:10]:
        print(f"  task-{number}: {result!r}")
    marks = work.marks(progress)
    last_pid = [mark.pid for mark in marks if mark.round == culprit][-1]
    is_isolated = all(mark.round == culprit for mark in marks if mark.pid == last_pid)
    print(f"{len({mark.pid for mark in marks})} processes ran {len(marks):,} attempts; isolated: {is_isolated}")
    await meter.report("segfault", options.sessions)
    return len(pids) == 1 and is_isolated and isinstance(verdict, rekindle.SessionPaused) and not wrong
