"""Training under kills and resizes must give the weights of a plain loop, bit for bit."""

import argparse
import asyncio
import itertools
import time
from collections import Counter

import rekindle

from checks import jobs
from harness.cluster import Cluster
from programs import training, work


async def main(options: argparse.Namespace) -> bool:
    expected = training.reference(jobs.create(options))
    print(f"weights of a plain loop: {expected}")
    cluster = Cluster(options, blobs=True)
    await cluster.start()
    await cluster.deploy("training.py")
    client = rekindle.AsyncClient(await cluster.endpoints())
    steps, trainers = options.steps, options.trainers

    async def finish(name: str, handle: rekindle.AsyncHandle, job: training.Job, started: float) -> bool:
        actual = await handle.result(or_paused=True)
        repeated = {index or "server": count for index, count in sorted(jobs.repeats(job).items())}
        print(f"{name}: {actual} after {time.monotonic() - started:.1f} s; repeated steps by role: {repeated}")
        return bool(actual == expected)

    job, started = jobs.create(options), time.monotonic()
    handle = await jobs.start(client, job, trainers)
    await jobs.reach(job, steps // 3)
    await jobs.kill(job, trainers)
    passed = await finish("one trainer killed", handle, job, started)
    restarted = [recovery.restarted for recovery in (await handle.status()).recoveries]
    print(f"  restarted: {restarted}")
    passed &= restarted == [[f"trainer[{trainers}]"]] and jobs.repeats(job).keys() <= {trainers}

    job, started = jobs.create(options), time.monotonic()
    handle = await jobs.start(client, job, trainers)
    for fifth, victim in enumerate([1, jobs.SERVER, None, trainers], 1):
        await jobs.reach(job, fifth * steps // 6)
        if victim is None:
            cluster.kill_agent(1)
            await asyncio.sleep(0.2)
            cluster.start_agent(1)
        else:
            await jobs.kill(job, victim)
    passed &= await finish("trainers, server and agent killed", handle, job, started)

    sizes = [2, trainers, max(trainers // 2, 1)]
    job, started = jobs.create(options), time.monotonic()
    handle = await jobs.start(client, job, sizes[0])
    for third, size in enumerate(sizes[1:], 1):
        await jobs.reach(job, third * steps // 3)
        await handle.resize(trainer=size)
    passed &= await finish("resized", handle, job, started)
    members = Counter(mark.round for mark in work.marks(job.progress) if mark.counted != jobs.SERVER)
    phases = [(size, len(list(run))) for size, run in itertools.groupby(members[step] for step in range(steps))]
    print("  " + ", then ".join(f"{count} steps with {size} trainers" for size, count in phases))
    wanted = [size for size, _ in itertools.groupby(sizes)]
    return passed and [size for size, _ in phases] == wanted and not jobs.repeats(job)
