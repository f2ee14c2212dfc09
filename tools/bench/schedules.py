"""Compares the CPU time of an idle leader that has 100,000 schedules with that of one that has 100.

    PYTHONPATH=clients/python python -m tools.bench.schedules target/release/rekindle

Both nodes run side by side, each with an agent, and no schedule is due. It exits with 1 if the ratio exceeds 2.
"""

import argparse
import asyncio
import ctypes
import sys
import time
from contextlib import ExitStack
from pathlib import Path
from tempfile import TemporaryDirectory

import rekindle
from tools.cluster import Cluster

FEW = 100
MAX_RATIO = 2
CONCURRENT_CALLS = 256
# Lets a node finish the snapshot and the compactions that the calls have caused.
SETTLE_S = 15
ZONES = ("UTC", "Europe/Berlin", "America/New_York", "Asia/Tokyo")
APP = """import rekindle

app = rekindle.App("tenants")


@app.workflow
async def digest(ctx, tenant: str): ...
"""


async def fill(cluster: Cluster, count: int) -> None:
    """Sets schedules that tick at different minutes of a day in another month."""
    numbers = iter(range(count))
    month = (time.gmtime().tm_mon + 5) % 12 + 1

    async def call(client: rekindle.AsyncClient) -> None:
        for number in numbers:
            tenant = f"tenant-{number}"
            cron = f"{number % 60} {number // 60 % 24} 1 {month} *"
            await client.schedules.set("tenants", tenant, cron, input=tenant, timezone=ZONES[number % len(ZONES)], labels={"tenant": tenant})

    async with rekindle.AsyncClient(cluster.endpoints, timeout="5m") as client:
        await asyncio.gather(*(call(client) for _ in range(CONCURRENT_CALLS)))


def cpu_ms(cluster: Cluster) -> float:
    """The node's CPU time, with that of its threads that have ended. `/proc/PID/stat` is too coarse for an idle process."""
    clock = ctypes.c_int()
    if ctypes.CDLL(None).clock_getcpuclockid(cluster.processes[1].pid, ctypes.byref(clock)) != 0:
        sys.exit("error: the node has exited")
    return time.clock_gettime(clock.value) * 1000


def main() -> None:
    """Prints the CPU time of each leader, and their ratio."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("program", type=Path)
    parser.add_argument("--schedules", type=int, default=100_000)
    parser.add_argument("--seconds", type=float, default=60, help="how long the leaders are idle")
    options = parser.parse_args()
    counts = (FEW, options.schedules)
    with ExitStack() as stack:
        clusters = []
        for count in counts:
            directory = Path(stack.enter_context(TemporaryDirectory()))
            (directory / "code").mkdir()
            (directory / "code" / "app.py").write_text(APP)
            cluster = stack.enter_context(Cluster(directory, nodes=1, program=options.program.resolve()))
            cluster.deploy(directory / "code" / "app.py")
            asyncio.run(fill(cluster, count))
            assert cluster.json("app", "list")["apps"][0]["client_schedules"] == count
            clusters.append(cluster)
        time.sleep(SETTLE_S)
        before = [cpu_ms(cluster) for cluster in clusters]
        time.sleep(options.seconds)
        used = [cpu_ms(cluster) - start for cluster, start in zip(clusters, before, strict=True)]
    for count, ms in zip(counts, used, strict=True):
        print(f"{count:>9,} schedules: {ms:.0f} ms of CPU time in {options.seconds:.0f} s")
    ratio = used[1] / used[0]
    print(f"ratio: {ratio:.2f}")
    sys.exit(0 if ratio <= MAX_RATIO else 1)


if __name__ == "__main__":
    main()
