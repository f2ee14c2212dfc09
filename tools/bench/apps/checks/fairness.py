"""Measures how much one customer's backlog lengthens the waits of the others.

10,000 queued orders must not double their median wait.
"""

import argparse
import asyncio
import statistics
import time
from pathlib import Path

import rekindle

from checks import flow, flow_audit
from harness.cluster import Cluster
from harness.load import STALL_TIMEOUT

BUSY_CUSTOMER = 0
ORDERS = 2
_BATCH = 500


async def median_wait(client: rekindle.AsyncClient, workflow: str, customers: int, ledger: Path) -> float:
    """All other customers order at once. Returns the median seconds from a start request to its charge."""
    requested = {}

    async def place_orders(customer: int) -> None:
        handles = []
        for number in range(ORDERS):
            requested[customer, number] = time.monotonic()
            handles.append(await client.start(workflow, [customer, number], key=customer))
        for handle in handles:
            await handle.result(STALL_TIMEOUT)

    ledger.write_text("")
    await asyncio.gather(*map(place_orders, range(BUSY_CUSTOMER + 1, customers)))
    charges = (it for it in flow_audit.read_calls(ledger) if it.kind == "charge" and it.customer != BUSY_CUSTOMER)
    return statistics.median(it.time - requested[it.customer, it.number] for it in charges)


async def main(options: argparse.Namespace) -> bool:
    cluster = Cluster(options)
    await cluster.start()
    ledger = await flow.deploy(cluster, options)
    client = rekindle.AsyncClient(await cluster.endpoints(), timeout=STALL_TIMEOUT)
    ratios = []
    for workflow in ("keyed.serial", "keyed.shared"):
        # This starts the workers, which would otherwise lengthen only the first measurement.
        await median_wait(client, workflow, min(options.customers, 50), ledger)
        alone = await median_wait(client, workflow, options.customers, ledger)
        while (backlog := await cluster.unfinished("keyed")) < options.backlog:
            orders = ([BUSY_CUSTOMER, number] for number in range(_BATCH))
            await asyncio.gather(*(client.start(workflow, order, key=BUSY_CUSTOMER) for order in orders))
        beside = await median_wait(client, workflow, options.customers, ledger)
        ratios.append(beside / alone)
        print(f"{workflow}: median wait {alone:.2f} s alone, {beside:.2f} s beside {backlog:,} orders of one customer")
        await cluster.cli("session", "terminate", "--app", "keyed")
    return max(ratios) < 2
