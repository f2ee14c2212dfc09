"""Erases one customer among many finished sessions, while orders run at full load.

The command may take a minute, and the orders must keep half their rate. Afterwards no file may have the customer's
marker, and the other sessions must be unchanged.
"""

import argparse
import asyncio
import contextlib
import json
import random
import stat
import string
import time
from collections.abc import Callable
from pathlib import Path

import rekindle

from checks.capacity import receipt_input, wait_until_idle
from harness import processes
from harness.cluster import NODES, Cluster
from harness.load import STALL_TIMEOUT
from harness.orders import Orders
from harness.starts import start_many

MAX_SECONDS = 60
MIN_RATE_RATIO = 0.5
SESSIONS_PER_CUSTOMER = 5
SAMPLE = 200
RECEIPT = Path("erasure.json")


class Customer:
    """Has a marker in the label, the input and the result of each session.

    Decompressing every table in Python, as the tests do, would take minutes. LZ4 stores the first occurrence of a
    random word in a block unchanged, so a plain search finds it. A chance match or the end of a block of the
    write-ahead log can split a word, so the marker has several.
    """

    def __init__(self, name: str) -> None:
        self.ids = [f"{name}-{number}" for number in range(SESSIONS_PER_CUSTOMER)]
        self.words = ["".join(random.choices(string.ascii_letters, k=12)) for _ in range(4)]
        self.marker = "-".join(self.words)

    async def buy(self, client: rekindle.AsyncClient, number: int) -> None:
        labels = {"customer": self.marker}
        handle = await client.start("receipt", {"note": self.marker}, id=self.ids[number], labels=labels)
        await handle.result(STALL_TIMEOUT, or_paused=True)

    def files(self) -> list[Path]:
        """Starts again if a file disappears, because its records may have moved to one that was not listed."""
        while True:
            with contextlib.suppress(FileNotFoundError):
                return [path for path in sorted(Path().rglob("*")) if self._is_in(path)]

    def _is_in(self, path: Path) -> bool:
        if path.name == "RESERVE" or not stat.S_ISREG(path.lstat().st_mode):
            return False
        content = path.read_bytes()
        return any(word.encode() in content for word in self.words)


def cover_all_nodes(files: list[Path]) -> bool:
    return {file.parts[0] for file in files} >= {f"n{node}" for node in NODES}


async def fill(cluster: Cluster, client: rekindle.AsyncClient, customers: list[Customer]) -> None:
    """Spreads the customers' sessions over the history."""
    options, begun = cluster.options, time.monotonic()
    for part in range(SESSIONS_PER_CUSTOMER):
        for customer in customers:
            await customer.buy(client, part)
        numbers = range(part, options.sessions, SESSIONS_PER_CUSTOMER)
        await start_many(cluster, client, "receipt", receipt_input, numbers, options.timeout)
    await wait_until_idle(client, "receipt")
    count, size = await cluster.progress("history_sessions"), await cluster.progress("history_bytes")
    print(f"{count:,} sessions with {size >> 20:,} MiB of records, stored in {time.monotonic() - begun:.0f} s")


async def rate(name: str, orders: Orders, is_over: Callable[[], bool]) -> float:
    begun = time.monotonic()
    latencies = await orders.run_until(is_over)
    per_second = len(latencies) / (time.monotonic() - begun)
    print(f"{name}: {per_second:,.0f} orders/s, and the slowest took {1000 * max(latencies):,.0f} ms")
    return per_second


async def erase(cluster: Cluster, customer: Customer) -> tuple[float, set[str]]:
    """Returns the command's duration and the ids in its receipt. The command fails unless all nodes confirm."""
    begun, flags = time.monotonic(), ["--label", f"customer={customer.marker}", "--receipt", str(RECEIPT)]
    command = asyncio.create_task(cluster.cli("session", "erase", *flags, "-o", "json"))
    # The command first writes the receipt when it has found the sessions.
    await processes.until(lambda: RECEIPT.exists() or command.done(), "the receipt", cluster.options.timeout)
    searched = time.monotonic() - begun
    receipt = json.loads(await command)
    seconds = time.monotonic() - begun
    print(f"the erasure took {seconds:.1f} s, of which {searched:.1f} s to find the sessions")
    return seconds, {it["session"] for it in receipt["sessions"]}


async def main(options: argparse.Namespace) -> bool:
    cluster = Cluster(options, blobs=True)
    await cluster.start()
    await cluster.deploy("receipt.py")
    client = rekindle.AsyncClient(await cluster.endpoints(), timeout=STALL_TIMEOUT)
    customer, neighbour = Customer("customer"), Customer("neighbour")
    await fill(cluster, client, [customer, neighbour])
    was_stored = cover_all_nodes(customer.files())

    orders = await Orders.deploy(cluster)
    end = time.monotonic() + options.seconds
    before = await rate("before", orders, lambda: time.monotonic() > end)
    erasure = asyncio.create_task(erase(cluster, customer))
    ratio = await rate("during the erasure", orders, erasure.done) / before
    seconds, erased = await erasure
    print(f"orders ran at {ratio:.2f} times their rate")
    remaining = customer.files()
    for file in remaining:
        print(f"the marker is still in {file}")
    tables = [file for file in neighbour.files() if file.suffix == ".sst"]

    async def result(id: str) -> object:
        """`None` if the session is erased."""
        try:
            return (await client.session(id).status()).result
        except rekindle.SessionErased:
            return None

    expected: dict[str, object] = {id: {"note": neighbour.marker, "issued": True} for id in neighbour.ids}
    for number in random.sample(range(options.sessions), min(options.sessions, SAMPLE)):
        expected[f"receipt-{number}"] = {"number": number, "note": "", "issued": True}
    verdicts = {
        "each node had the marker": was_stored,
        "the receipt lists exactly the customer's sessions": erased == set(customer.ids),
        "they are erased": all([await result(id) is None for id in customer.ids]),
        "no file has the marker": not remaining,
        "the same search finds the neighbour's marker in each node's tables": cover_all_nodes(tables),
        f"{len(expected)} other sessions are unchanged": {id: await result(id) for id in expected} == expected,
        f"the erasure takes at most {MAX_SECONDS} s": seconds <= MAX_SECONDS,
        f"orders keep at least {MIN_RATE_RATIO:.0%} of their rate": ratio >= MIN_RATE_RATIO,
    }
    for claim, holds in verdicts.items():
        print(f"{claim}: {'yes' if holds else 'NO'}")
    return all(verdicts.values())
