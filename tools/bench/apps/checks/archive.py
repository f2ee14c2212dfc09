"""How fast a history moves to the blob store, what stays on the nodes, and what a lookup then costs."""

import argparse
import asyncio
import random
import time
from pathlib import Path

import rekindle

from checks.capacity import Capacity
from checks.history import LOOKUPS, milliseconds
from harness.cluster import NODES, Cluster, endpoint

QUIET_SECONDS = 5
"""Archiving has ended when the history has not shrunk for this long."""
ARCHIVE = ("--archive-after", "1s")


async def wait_until_archived(cluster: Cluster, before: int) -> float:
    """Kills the leader once, after the first segment. Returns the time from that segment to the last one."""
    while (size := await cluster.progress("history_bytes")) == before:
        await asyncio.sleep(0.02)
    begun = shrunk = time.monotonic()
    leader = await cluster.leader()
    cluster.kill_node(leader)
    cluster.start_node(leader, *ARCHIVE)
    while time.monotonic() < shrunk + QUIET_SECONDS:
        await asyncio.sleep(0.1)
        if (now := await cluster.progress("history_bytes")) < size:
            size, shrunk = now, time.monotonic()
    return shrunk - begun


async def main(options: argparse.Namespace) -> bool:
    cluster = Cluster(options, blobs=True)
    await cluster.start()
    await cluster.deploy("receipt.py")
    load = Capacity(cluster, options)
    await load.add_finished("finished", options.sessions)
    count, before = load.finished, await cluster.progress("history_bytes")
    for node in NODES:
        cluster.kill_node(node)
        cluster.start_node(node, *ARCHIVE)
    seconds = await wait_until_archived(cluster, before)
    after, segments = await cluster.progress("history_bytes"), list(Path("blobs").glob("*-apps/archive-*/*"))
    stored = sum(file.stat().st_size for file in segments)
    print(f"{count:,} sessions archived in {seconds:.1f} s with a leader's kill, {count / seconds:,.0f} per second")
    print(f"per session: {before / count:,.0f} bytes of the budget before, and {after / count:,.0f} after")
    print(f"per session: {stored / count:,.0f} bytes in {len(segments):,} segments")
    async with rekindle.AsyncClient([endpoint(node) for node in NODES], timeout=120) as client:

        async def look_up(number: int) -> None:
            result = (await client.session(f"receipt-{number}").status()).result
            if result != {"number": number, "note": "", "issued": True}:
                raise ValueError(f"receipt-{number} has the result {result!r}")

        print(f"lookup by id: {await milliseconds(look_up, [random.randrange(count) for _ in range(LOOKUPS)])}")
        for segment in segments:
            segment.unlink()
        # A pass that has stalled would otherwise count as complete. The newest session is archived last.
        for number in (count - 1, *(random.randrange(count) for _ in range(LOOKUPS))):
            try:
                await look_up(number)
            except rekindle.ClientError as error:
                if error.code != "VALUE_UNAVAILABLE":
                    raise
            else:
                raise ValueError(f"receipt-{number} was not archived")
    return True
