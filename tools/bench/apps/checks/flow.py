"""Orders with a limit per customer and a provider's rate, under random kills of workers, agents and leaders."""

import argparse
import asyncio
import time
from collections import Counter
from pathlib import Path

import rekindle

from checks import flow_audit
from checks.faults import KINDS, inject
from harness.cluster import Cluster
from harness.load import STALL_TIMEOUT, Meter


async def deploy(cluster: Cluster, options: argparse.Namespace) -> Path:
    """Returns the provider's ledger."""
    ledger = Path("ledger").absolute()
    ledger.touch()
    await cluster.deploy("keyed.py", {"LEDGER": str(ledger), "RATE": str(options.rate), "BURST": str(options.burst)})
    return ledger


async def drain(cluster: Cluster) -> None:
    """Waits until all orders have finished."""
    previous, advanced = 0, time.monotonic()
    while count := await cluster.unfinished("keyed"):
        if count != previous:
            previous, advanced = count, time.monotonic()
        if time.monotonic() > advanced + STALL_TIMEOUT:
            raise TimeoutError(f"{count:,} orders do not advance")
        await asyncio.sleep(1)


async def main(options: argparse.Namespace) -> bool:
    cluster = Cluster(options)
    await cluster.start(agents=2)
    ledger = await deploy(cluster, options)
    client = rekindle.AsyncClient(await cluster.endpoints(), timeout=STALL_TIMEOUT)
    total = options.customers * options.orders
    stop = asyncio.Event()
    kills: Counter[str] = Counter()
    meter = Meter(cluster, await cluster.progress())

    async def place_orders(customer: int) -> None:
        for number in range(options.orders):
            await client.start("keyed.serial", [customer, number], key=customer)

    async def load() -> None:
        await asyncio.gather(*map(place_orders, range(options.customers)))
        print(f"all orders are started, and {await cluster.unfinished('keyed'):,} are unfinished")
        await drain(cluster)
        stop.set()
        await meter.report("flow", total)

    await asyncio.gather(load(), inject(cluster, options, stop, kills))
    statuses = Counter([str(session.status) async for session in client.list("keyed", page_size=1000)])
    calls = flow_audit.read_calls(ledger)
    disordered = flow_audit.disordered(calls, options.customers, options.orders)
    burst = flow_audit.largest_burst((call.time for call in calls if call.kind == "charge"), options.rate)
    print(f"kills: {dict(kills)}")
    print(f"outcomes: {dict(statuses)}; {len(calls) - 2 * total:,} calls repeated")
    print(f"customers with overlapping, reordered or missing orders: {len(disordered)} {disordered[:10] or ''}")
    print(f"largest excess over {options.rate} charges per second: {burst:.2f}, with a burst of {options.burst}")
    if len(kills) < len(KINDS):
        print("the run was too short for every kind of kill: raise --orders")
    return len(kills) == len(KINDS) and statuses == {"completed": total} and not disordered and burst <= options.burst
