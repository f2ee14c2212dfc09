"""Training with crashes of trainers: restarting only that trainer, against restarting all from the last snapshot.

Both run the same program on the same cluster, crash at the same steps, and save at the same interval. For restart-all
the server also saves snapshots to a file, and each crash ends all processes and starts a new session from that file.
"""

import argparse
import dataclasses
import random
import time
from pathlib import Path

import rekindle

from checks import jobs
from harness import processes
from harness.cluster import Cluster
from programs import training, work

GOAL = 0.7


async def main(options: argparse.Namespace) -> bool:
    expected = training.reference(jobs.create(options))
    cluster = Cluster(options, blobs=True)
    await cluster.start()
    await cluster.deploy("training.py", {"CHECKPOINT_EVERY": f"{round(options.snapshot_steps * options.step_ms)}ms"})
    client = rekindle.AsyncClient(await cluster.endpoints())
    chooser, period = random.Random(options.seed), options.crash_steps
    last = options.steps - max(period // 10, 2)
    crashes = [
        (min(first + chooser.randrange(period), last), chooser.randint(1, options.trainers))
        for first in range(0, options.steps, period)
    ]
    print(f"crashes after the steps {[step for step, _ in crashes]}")

    async def train(name: str, job: training.Job) -> tuple[bool, float]:
        cpu_before, started = processes.cpu_seconds(), time.monotonic()
        handle = await jobs.start(client, job, options.trainers)
        for step, victim in crashes:
            await jobs.reach(job, step)
            if job.snapshot:
                processes.cpu_seconds()
                await handle.terminate()
                await processes.until(lambda: not _runs(job), "the workers to exit", interval=0.01)
                handle = await jobs.start(client, job, options.trainers)
            else:
                await jobs.kill(job, victim)
        actual, seconds = await handle.result(or_paused=True), time.monotonic() - started
        repeated = sum(count for index, count in jobs.repeats(job).items() if index != jobs.SERVER)
        print(f"{name}: {seconds:.1f} s, {repeated:,} trainer steps repeated, weights {actual} (expected {expected})")
        print(f"  CPU {processes.describe(processes.growth(cpu_before, processes.cpu_seconds(), 1), 's')}")
        return actual == expected, seconds

    own_is_right, own = await train("restart one", jobs.create(options))
    snapshots = {"snapshot": str(Path("snapshot").absolute()), "snapshot_steps": options.snapshot_steps}
    name = f"restart all, with a snapshot every {options.snapshot_steps} steps"
    other_is_right, other = await train(name, dataclasses.replace(jobs.create(options), **snapshots))
    print(f"ratio {own / other:.2f}; the goal of at most {GOAL} is {'met' if own / other <= GOAL else 'missed'}")
    return own_is_right and other_is_right


def _runs(job: training.Job) -> bool:
    pids = {mark.pid for mark in work.marks(job.progress)}
    return any(process.pid in pids for _, process in processes.family())
