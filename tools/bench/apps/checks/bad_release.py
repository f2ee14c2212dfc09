"""Repairs a tax step that was wrong in many orders, half of which have finished. The leader and the first command are killed meanwhile.

Each waiting order must end with one refund and the right charge, each finished one must be listed and unchanged, and the repair may cost
three times the CPU time of running the orders.
"""

import argparse
import asyncio
import json
import resource
from collections import defaultdict
from datetime import datetime, timezone
from pathlib import Path

import rekindle

from checks.rollout import POLL_INTERVAL
from harness import processes
from harness.cluster import Cluster
from harness.load import STALL_TIMEOUT
from harness.starts import start_many

APP = "taxed.order"
WRONG_RATE, RATE = 90, 9
MAX_COST = 3
SAMPLE = 100


def waits(number: int) -> bool:
    return number % 2 == 0


def now() -> str:
    return datetime.now(timezone.utc).isoformat(timespec="milliseconds").replace("+00:00", "Z")


def cpu_seconds() -> dict[str, float]:
    """Without this process, which polls, and with the commands that have ended."""
    commands = resource.getrusage(resource.RUSAGE_CHILDREN)
    return processes.cpu_seconds() | {"client": commands.ru_utime + commands.ru_stime}


def accounts(ledger: Path) -> dict[str, list[tuple[str, int]]]:
    """Each order's effects with their amounts, once for each idempotency key. A refund has the amount of its charge."""
    effects: dict[str, dict[tuple[str, str], int]] = defaultdict(dict)
    for session, kind, key, cents in map(str.split, ledger.read_text().splitlines()):
        effects[session].setdefault((kind, key), effects[session].get(("charge", key), int(cents)))
    return {session: [(kind, cents) for (kind, _), cents in own.items()] for session, own in effects.items()}


async def until_all_wait(client: rekindle.AsyncClient) -> None:
    while await client.list(APP, status=["queued", "running"], page_size=1000):
        await asyncio.sleep(POLL_INTERVAL)


async def main(options: argparse.Namespace) -> bool:
    cluster, numbers = Cluster(options), range(options.sessions)
    await cluster.start()
    client = rekindle.AsyncClient(await cluster.endpoints(), timeout=STALL_TIMEOUT)
    ledger, rate = Path("ledger").absolute(), Path("rate").absolute()
    rate.write_text(str(WRONG_RATE))
    await cluster.deploy("taxed.py", {"LEDGER": str(ledger), "RATE": str(rate)})
    since, cpu = now(), cpu_seconds()
    await start_many(cluster, client, APP, waits, numbers, options.timeout)
    await until_all_wait(client)
    start_cost = processes.growth(cpu, cpu_seconds(), 1)
    print(f"{len(numbers):,} orders: {processes.describe(start_cost, 's of CPU')}")

    command = ["session", "repair", "--app", APP, "--step", "tax", "--since", since, "--until", now(), "-o", "json"]
    rate.write_text(str(RATE))

    async def until_refunded(share: float) -> None:
        def is_reached() -> bool:
            return ledger.read_text().count(" refund ") >= share * len(numbers) / 2

        await processes.until(is_reached, "refunds", options.timeout, interval=0.2)

    cpu = cpu_seconds()
    first = processes.spawn("client", "repair", options.rekindle, "--endpoints", ",".join(await cluster.endpoints()), *command)
    await until_refunded(0.1)
    leader = await cluster.leader()
    # Reaping the node would add its CPU time to that of the commands.
    processes.kill(cluster.nodes.pop(leader).pid)
    await until_refunded(0.3)
    was_running = first.poll() is None
    first.kill()
    first.wait()
    groups = {it["outcome"]: set(it["sessions"]) for it in json.loads(await cluster.cli(*command))["groups"]}
    await until_all_wait(client)
    cost = processes.growth(cpu, cpu_seconds(), 1)
    ratio = sum(cost.values()) / sum(start_cost.values())
    print(f"the repair: {processes.describe(cost, 's of CPU')}, {ratio:.2f} times as much")
    print(f"the second command: { ({outcome: len(ids) for outcome, ids in groups.items()}) }")

    async def finishes_rightly(number: int) -> bool:
        await (handle := client.session(f"{APP}-{number}")).send("shipped")
        return bool(await handle.result(STALL_TIMEOUT, or_paused=True) == 100 + RATE)

    wrong = [("reserve", 0), ("charge", 100 + WRONG_RATE)]
    repaired = [*wrong, ("refund", 100 + WRONG_RATE), ("charge", 100 + RATE)]
    finished = {f"{APP}-{number}" for number in numbers if not waits(number)}
    sample = numbers[:: 2 * max(len(numbers) // SAMPLE // 2, 1)]
    verdicts = {
        "both kills have interrupted the repair": was_running and "repaired" in groups,
        "the finished orders are listed, and none is refused": groups.get("finished") == finished and "refused" not in groups,
        "the ledger is exact": accounts(ledger) == {f"{APP}-{it}": repaired if waits(it) else wrong for it in numbers},
        f"{len(sample)} orders finish with the right total": all(await asyncio.gather(*map(finishes_rightly, sample))),
        f"the repair costs at most {MAX_COST} times as much": ratio <= MAX_COST,
    }
    for claim, holds in verdicts.items():
        print(f"{claim}: {'yes' if holds else 'NO'}")
    return all(verdicts.values())
