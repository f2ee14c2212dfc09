"""Checkouts under random kills of workers, templates, agents and leaders, with a deploy of a changed protocol halfway."""

import argparse
import asyncio
import contextlib
import random
import time
from collections import Counter
from pathlib import Path

import psutil
import rekindle

from checks import audit
from harness import processes
from harness.cluster import Cluster
from harness.load import Clients, Meter

PROTOCOLS = ("Checkout", "CheckoutWithQuote")
KINDS = ("worker", "template", "agent", "leader")


async def place_order(client: rekindle.AsyncClient, number: int) -> audit.Outcome:
    fate = audit.fate(number)
    handle = await client.start("checkout", {"number": number, "fate": fate}, id=f"order-{number}")
    if fate.startswith("cancel"):
        await asyncio.sleep(random.uniform(0, 0.5 if fate == "cancelled" else 0.05))
        with contextlib.suppress(rekindle.SessionEnded):
            await handle.cancel()
    try:
        return audit.Outcome("completed", await handle.result(timeout=120, or_paused=True))
    except (rekindle.SessionError, rekindle.Timeout):
        return await look_up(client, number)


async def look_up(client: rekindle.AsyncClient, number: int) -> audit.Outcome:
    try:
        info = await client.session(f"order-{number}").status()
    except rekindle.UnknownSession:
        return audit.Outcome("unknown", None)
    return audit.Outcome(str(info.status), info.result if info.status == "completed" else info.reason)


async def repeat_start(client: rekindle.AsyncClient, number: int) -> bool:
    order = {"number": number, "fate": audit.fate(number)}
    return (await client.start("checkout", order, id=f"order-{number}")).created


async def inject(cluster: Cluster, options: argparse.Namespace, stop: asyncio.Event, kills: Counter[str]) -> None:
    """Kills one process at a time. Each kind has a turn before any has its next."""
    chooser = random.Random(options.seed)
    while True:
        for kind in chooser.sample(KINDS, len(KINDS)):
            await asyncio.sleep(options.fault_interval * chooser.uniform(0.5, 1.5))
            if stop.is_set():
                return
            if kind in ("worker", "template"):
                command = processes.WORKER_COMMAND if kind == "worker" else processes.TEMPLATE_COMMAND
                try:
                    processes.kill(chooser.choice(processes.running(command)))
                except (IndexError, psutil.NoSuchProcess):
                    continue
            elif kind == "agent":
                agent = chooser.choice(sorted(cluster.agents))
                cluster.kill_agent(agent)
                await asyncio.sleep(chooser.uniform(0.2, 1))
                cluster.start_agent(agent)
            else:
                leader = await cluster.leader()
                cluster.kill_node(leader)
                await asyncio.sleep(chooser.uniform(0.2, 1))
                cluster.start_node(leader)
            kills[kind] += 1


async def main(options: argparse.Namespace) -> bool:
    cluster = Cluster(options)
    await cluster.start(agents=2)
    clients = Clients(cluster, options.clients)
    ledger = Path("ledger").absolute()
    ledger.mkdir()
    await cluster.deploy("checkout.py", {"PROTOCOL": PROTOCOLS[0], "LEDGER": str(ledger)})

    async def redeploy() -> int:
        """Returns the first order that must use the new revision."""
        halfway = time.monotonic() + options.seconds / 2
        while clients.next_number < options.sessions // 2 and time.monotonic() < halfway:
            await asyncio.sleep(0.05)
        revision = await cluster.deploy("checkout.py", {"PROTOCOL": PROTOCOLS[1], "LEDGER": str(ledger)})
        print(f"deployed revision {revision} before order {clients.next_number:,}")
        return clients.next_number

    stop = asyncio.Event()
    kills: Counter[str] = Counter()
    meter = Meter(cluster, await cluster.progress())

    async def load() -> dict[int, audit.Outcome]:
        seen = await clients.run("orders", place_order, range(options.sessions), options.concurrency, options.seconds)
        stop.set()
        await meter.report("faults", len(seen))
        return seen

    seen, first_new, _ = await asyncio.gather(load(), redeploy(), inject(cluster, options, stop, kills))
    print(f"kills: {dict(kills)}")
    print(f"outcomes: {dict(Counter(outcome.status for outcome in seen.values()))}")

    stored = await clients.run("audit", look_up, range(len(seen)), options.concurrency)
    repeated = await clients.run("repeated starts", repeat_start, range(min(len(seen), 1000)), options.concurrency)
    clients.close()
    accounts = audit.read_ledger(ledger)
    violations = {}
    for number, outcome in sorted(seen.items()):
        if problem := audit.violation(number, outcome, accounts[number]):
            violations[number] = problem
        elif stored[number] != outcome:
            violations[number] = "the stored outcome differs"
        elif repeated.get(number):
            violations[number] = "its id started a second session"
        elif number >= first_new and outcome.status == "completed" and outcome.result["protocol"] != PROTOCOLS[1]:
            violations[number] = "started on the old revision after the deploy"

    protocols = Counter(outcome.result["protocol"] for outcome in seen.values() if outcome.status == "completed")
    charges = sum(len(account.charges) for account in accounts.values())
    refunds = sum(len(account.refunds) for account in accounts.values())
    repeats = sum(account.calls for account in accounts.values()) - charges - refunds
    print(f"completed by protocol: {dict(protocols)}")
    print(f"ledger: {charges:,} charges, {refunds:,} refunds, {repeats:,} calls repeated with the same key")
    print(f"audit of {len(seen):,} orders: {dict(Counter(violations.values())) or 'no violations'}")
    for number, problem in list(violations.items())[:10]:
        print(f"  order-{number} ({audit.fate(number)}): {problem}: {seen[number]} {stored[number]} {accounts[number]}")
    is_complete = len(kills) == len(KINDS) and len(protocols) == 2
    if not is_complete:
        print("the run was too short for every kind of kill and both revisions: raise --sessions")
    return is_complete and not violations
