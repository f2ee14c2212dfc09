"""Races between a deadline and a message, under kills of workers, agents and leaders.

The sender has code in half of the races, and is an external role in the others.
"""

import argparse
import asyncio
import contextlib
import functools
import random
from collections import Counter, defaultdict

import rekindle

from checks.faults import KINDS, inject
from harness.cluster import Cluster
from harness.load import Clients
from programs import race, work
from systems.base import progress_file

APPS = ("race", "race-external")


async def run_race(progress: str, client: rekindle.AsyncClient, number: int) -> list[str]:
    """Returns the branch that each of two roles saw, or the error."""
    app, seconds = APPS[number % 2], race.DEADLINE_SECONDS * random.Random(number).uniform(0, 2)
    handle = await client.start(app, race.Race(number, seconds, progress), id=f"race-{number}")
    if app == "race-external":
        await asyncio.sleep(seconds)
        with contextlib.suppress(rekindle.SessionEnded, rekindle.StaleQuestion):
            await handle.signal("runner", "arrived")
    try:
        return list(await handle.result(timeout=120, or_paused=True))
    except (rekindle.SessionError, rekindle.Timeout) as error:
        return [repr(error)]


async def main(options: argparse.Namespace) -> bool:
    cluster = Cluster(options)
    await cluster.start(agents=2)
    await cluster.deploy("race.py")
    await cluster.deploy("race.py", {"RUNNER": "external"})
    clients, progress, stop = Clients(cluster, options.clients), progress_file(), asyncio.Event()
    kills: Counter[str] = Counter()

    async def load() -> dict[int, list[str]]:
        job = functools.partial(run_race, progress)
        results = await clients.run("races", job, range(options.sessions), options.concurrency, options.seconds)
        stop.set()
        return results

    results, _ = await asyncio.gather(load(), inject(cluster, options, stop, kills))
    clients.close()
    effects: dict[int, set[str]] = defaultdict(set)
    for mark in work.marks(progress):
        effects[mark.round].add(race.BRANCHES[mark.counted])
    wrong = [n for n, seen in sorted(results.items()) if len(effects[n]) != 1 or seen != [*effects[n]] * 2]
    branches = Counter(f"{APPS[number % 2]} {seen[0]}" for number, seen in results.items() if number not in wrong)
    print(f"kills: {dict(kills)}")
    print(f"{len(results):,} races: {dict(sorted(branches.items()))}; {len(wrong):,} without one agreed branch")
    for number in wrong[:10]:
        print(f"  race-{number}: the roles returned {results[number]} and acted on {sorted(effects[number])}")
    is_complete = len(kills) == len(KINDS) and len(branches) >= len(APPS) * len(race.BRANCHES)
    if not is_complete:
        print("the run was too short for every kind of kill and both branches: raise --sessions")
    return is_complete and not wrong
