"""A worker leaks memory in every round. Its processes must stay under a limit, and no round may be computed twice."""

import argparse
import asyncio
import contextlib
import functools
import json
import time

import psutil
import rekindle

from harness import processes
from harness.cluster import Cluster
from programs import rounds, work
from systems.base import progress_file

SAMPLE_INTERVAL = 1
REPORT_INTERVAL = 300


def peak_mib(process: psutil.Process) -> float:
    """The kernel's high-water mark, which also covers the time between samples."""
    with open(f"/proc/{process.pid}/status", encoding="utf-8", errors="replace") as status:
        return next((int(line.split()[1]) / 1024 for line in status if line.startswith("VmHWM:")), 0)


async def main(options: argparse.Namespace) -> bool:
    cluster = Cluster(options)
    await cluster.start()
    await cluster.deploy("rounds.py", {"WORKER": json.dumps({"restart_above": options.limit * 3 << 18})})
    client = rekindle.AsyncClient(await cluster.endpoints())
    count = round(options.seconds * options.rate)
    job = rounds.Job(count, progress_file(), pause=1 / options.rate, leak_bytes=options.leak << 10)
    handle = await client.start("rounds", job)
    result = asyncio.ensure_future(handle.result(or_paused=True))
    started, peak, reports = time.monotonic(), 0.0, 0
    while not result.done():
        await asyncio.wait([result], timeout=SAMPLE_INTERVAL)
        for group, process in processes.family():
            with contextlib.suppress(OSError):
                peak = max(peak, peak_mib(process) if group == "workers" else 0)
        if (elapsed := time.monotonic() - started) >= (reports + 1) * REPORT_INTERVAL or result.done():
            reports += 1
            marks = work.marks(job.progress)
            print(
                f"{elapsed:,.0f} s: {len(marks):,} rounds leaked {len(marks) * options.leak >> 10:,} MiB in "
                f"{len({mark.pid for mark in marks})} processes; the largest had {peak:.0f} of {options.limit} MiB"
            )

    numbers = [mark.round for mark in work.marks(job.progress)]
    is_exact = result.result() == functools.reduce(rounds.fold, range(1, count + 1), 0)
    recoveries = (await handle.status()).recoveries
    print(f"exact result: {is_exact}; repeated rounds: {len(numbers) - count}; recoveries: {len(recoveries)}")
    if count * options.leak < options.limit << 10:
        print("the run was too short to leak more than the limit: raise --seconds")
        return False
    return is_exact and numbers == list(range(1, count + 1)) and peak < options.limit and not recoveries
