# mypy: disable-error-code="import-not-found"
"""Items per second for trivial items: a Rekindle pool, then Ray's `ActorPool` with as many workers."""

import argparse
import time

import ray
import rekindle
from ray.util import ActorPool

from checks import pool as checks
from harness import processes
from harness.cluster import Cluster
from programs import pool
from systems.on_ray import Ray

GOAL = 2


class Scorer:
    def score(self, item: int) -> tuple[int, int]:
        return item, pool.score(item)


def ray_rate(options: argparse.Namespace) -> tuple[bool, float]:
    """Ray keeps its results in the driver's memory, and its actors are running before the clock starts."""
    actors = [ray.remote(num_cpus=0, max_restarts=-1)(Scorer).remote() for _ in range(options.workers)]
    ray.get([actor.score.remote(0) for actor in actors])
    started = time.monotonic()
    rows = list(ActorPool(actors).map_unordered(lambda actor, item: actor.score.remote(item), range(options.items)))
    seconds = time.monotonic() - started
    return sorted(rows) == [(item, pool.score(item)) for item in range(options.items)], options.items / seconds


async def main(options: argparse.Namespace) -> bool:
    cluster = Cluster(options)
    await cluster.start()
    await cluster.deploy("pool.py")
    job = checks.create(options.items)
    async with rekindle.AsyncClient(await cluster.endpoints()) as client:
        own_is_right = await checks.run(client, job, options.workers)
    own = checks.rate(job)
    print(f"Rekindle: {own:,.0f} items per second")
    processes.stop_descendants()

    await Ray(options).start()
    other_is_right, other = ray_rate(options)
    print(f"Ray: {other:,.0f} items per second; each item once: {other_is_right}")
    print(f"ratio {own / other:.2f}; the goal of at least {GOAL} is {'met' if own / other >= GOAL else 'missed'}")
    return own_is_right and other_is_right
