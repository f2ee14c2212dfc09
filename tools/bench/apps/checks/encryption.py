"""The nodes' CPU time per order with a key, which may be 5% above that without one.

Two clusters take turns at the same number of orders, so that a change in the machine's speed affects both. A cluster's
time includes the other's turn, in which it may still flush and compact.
"""

import argparse
import statistics

import psutil

from harness import processes
from harness.cluster import NODES, Cluster
from harness.medians import median_with_interval
from harness.orders import Orders

MAX_COST = 1.05
PLAIN, ENCRYPTED = "plain", "encrypted"


async def start(options: argparse.Namespace, name: str) -> Orders:
    """Starts a cluster whose nodes count towards the group `name`."""
    has_key = name == ENCRYPTED
    cluster = Cluster(options, directory=name, port_offset=len(NODES) if has_key else 0)
    directory = cluster.servers.directory
    if has_key:
        await cluster.cli("cluster", "key", "create", "key")
        cluster.servers.environment["REKINDLE_KEY_FILE"] = str(directory / "key")
    await cluster.start()
    orders = await Orders.deploy(cluster)
    for node, child in cluster.nodes.items():
        processes.assign(name, psutil.Process(child.pid))
        if (directory / f"n{node}" / "encrypted-db").exists() != has_key:
            raise RuntimeError(f"the database of node {node} is not {name}")
    return orders


async def main(options: argparse.Namespace) -> bool:
    turns = [await start(options, PLAIN), await start(options, ENCRYPTED)]
    costs: list[dict[str, float]] = []
    before = processes.cpu_seconds()
    for _ in range(options.slices):
        for orders in turns:
            await orders.run(options.orders)
        turns.reverse()
        after = processes.cpu_seconds()
        costs.append(processes.growth(before, after, 1000 / options.orders))
        before = after
    plain, encrypted = (statistics.mean(cost[name] for cost in costs) for name in (PLAIN, ENCRYPTED))
    ratio, ratios = encrypted / plain, [cost[ENCRYPTED] / cost[PLAIN] for cost in costs]
    print(f"the nodes' CPU time per order: {encrypted:.3f} ms with a key and {plain:.3f} ms without, ratio {ratio:.3f}")
    print("the median ratio of neighbouring slices: {:.3f} ({:.3f} to {:.3f})".format(*median_with_interval(ratios)))
    return ratio <= MAX_COST
