"""What a node writes for a turn of a long chat, and for an erasure among many waiting chats.

A late turn may write three times as much as an early one. Ten times as many chats may double the time of an erasure,
and no file may have the erased marker.
"""

import argparse
import random
import statistics
import time
from pathlib import Path

import psutil
import rekindle

from checks.capacity import Capacity
from checks.erasure import Customer
from checks.offloading import DISK_SLOT, WaitingNode, save_templates
from harness import processes
from harness.cluster import Cluster, endpoint

TURN_BYTES = 8000
WINDOW = 20
"""The turns over which the bytes are averaged."""
MAX_TURN_RATIO = 3
MAX_ERASURE_RATIO = 2
ERASURES = 5


def written_bytes(process: psutil.Process) -> int:
    """Includes the flushes and compactions, and what the kernel has not written back yet."""
    return int(process.io_counters().write_bytes)


def usage(node: psutil.Process) -> tuple[float, float, float, int]:
    """The time, the CPU seconds of the node and of the finished commands, and the node's written bytes."""
    own = psutil.Process().cpu_times()
    return time.monotonic(), sum(node.cpu_times()[:2]), own.children_user + own.children_system, written_bytes(node)


async def turn_bytes(options: argparse.Namespace) -> tuple[float, float]:
    """The mean bytes per turn around the early turn and the late one."""
    node_options = [*options.node_options, "--offload-after", "0s"]
    cluster = Cluster(argparse.Namespace(**{**vars(options), "node_options": node_options}), directory="turns")
    await cluster.start()
    await cluster.deploy("chat.py")
    leader = await cluster.leader()
    node = psutil.Process(cluster.nodes[leader].pid)
    client = rekindle.AsyncClient(await cluster.endpoints(), timeout=120)

    async def measure(turn: int, chats: int) -> float:
        chat = await client.start("chat.talk", (max(0, turn - WINDOW // 2 - 1), TURN_BYTES))

        async def take_turn() -> None:
            if await chat.request("say", "more") != TURN_BYTES:
                raise ValueError("the chat has given a wrong answer")
            await processes.until(lambda: cluster.metrics(leader).get("offloaded_sessions") == chats, "the offloading")

        await take_turn()
        # An erasure flushes and compacts what the earlier turns have written, which would otherwise count for these.
        other = await client.start("chat.talk", (0, 0))
        await other.terminate()
        await cluster.cli("session", "erase", other.id, "--wait", "10m")
        before = written_bytes(node)
        for _ in range(WINDOW):
            await take_turn()
        mean = (written_bytes(node) - before) / WINDOW
        print(f"turn {turn} writes {mean / 1024:,.0f} KiB")
        return mean

    early = await measure(options.turns // 10, 1)
    late = await measure(options.turns, 2)
    cluster.kill_agent(1)
    for number in list(cluster.nodes):
        cluster.kill_node(number)
    return early, late


async def erasure_seconds(options: argparse.Namespace, sessions: int) -> tuple[float, bool]:
    """The median time to erase one of the chats, and whether the erasures have removed their markers."""
    node = WaitingNode(options, "chat", sessions, DISK_SLOT)
    begun = time.monotonic()
    await node.fill()
    node.report(f"generated in {time.monotonic() - begun:.0f} s")
    await node.start()
    await Capacity(node.cluster, options).settle()
    disk = sum(file.stat().st_size for file in Path(node.name).rglob("*.sst"))
    metrics = node.cluster.metrics(node.slot)
    node.report(f"{disk / sessions:,.0f} bytes each on disk, {metrics['history_bytes'] / sessions:,.0f} of the budget")
    estimate = metrics["unfinished_bytes"] / sessions
    node.report(f"{node.resident_mib():,.0f} MiB resident, {estimate:,.0f} bytes each of the memory limit")
    node.cluster.start_agent(node.slot, "--endpoints", endpoint(node.slot))
    ids = [f"filled-{number}" for number in random.sample(range(sessions), ERASURES)]
    customer = Customer("customer")
    for id in ids:
        await node.client.session(id).send("end", customer.marker)
        await node.client.session(id).result(timeout=120)
    process = psutil.Process(node.cluster.nodes[node.slot].pid)
    costs = []
    was_stored = False
    for id in ids:
        # The earlier erasures have moved the last marker from the log into the tables.
        was_stored = id == ids[-1] and any(file.suffix == ".sst" for file in customer.files())
        await Capacity(node.cluster, options).settle()
        before = usage(process)
        await node.cluster.cli("session", "erase", id, "--wait", "10m", "--endpoints", endpoint(node.slot))
        costs.append([end - start for start, end in zip(before, usage(process), strict=True)])
    seconds, node_cpu, cli_cpu, written = map(statistics.median, zip(*costs, strict=True))
    node.report(f"an erasure takes {seconds:.2f} s, and at most {max(cost[0] for cost in costs):.2f} s")
    node.report(f"it takes {node_cpu:.2f} s of the node's CPU and {cli_cpu:.2f} s of the CLI's")
    node.report(f"it writes {written / 2**20:,.0f} MiB")
    is_clean = was_stored and not customer.files()
    node.stop()
    return seconds, is_clean


async def main(options: argparse.Namespace) -> bool:
    early, late = await turn_bytes(options)
    await save_templates(options)
    few, is_clean_among_few = await erasure_seconds(options, options.chats // 10)
    many, is_clean_among_many = await erasure_seconds(options, options.chats)
    verdicts = {
        f"the late turn writes at most {MAX_TURN_RATIO} times as much": late <= MAX_TURN_RATIO * early,
        f"the erasure takes at most {MAX_ERASURE_RATIO} times as long": many <= MAX_ERASURE_RATIO * few,
        "the tables had the marker, and no file has it now": is_clean_among_few and is_clean_among_many,
    }
    for claim, holds in verdicts.items():
        print(f"{claim}: {'yes' if holds else 'NO'}")
    return all(verdicts.values())
