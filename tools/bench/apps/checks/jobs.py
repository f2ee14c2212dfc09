"""Observes a running training job through its progress file, and kills its processes."""

import argparse
import asyncio
from collections import Counter

import rekindle

from harness import processes
from programs import training, work
from systems.base import progress_file, unique

SERVER = 0


def create(options: argparse.Namespace) -> training.Job:
    """A job with a new progress file."""
    sizes = int(options.gradient_mb * 1e6) // 4 * 4, int(options.checkpoint_mb * 1e6)
    return training.Job(options.steps, options.trainers, *sizes, options.step_ms / 1000, progress_file())


async def start(client: rekindle.AsyncClient, job: training.Job, trainers: int) -> rekindle.AsyncHandle:
    return await client.start("training", job, id=unique("training"), sizes={"trainer": trainers})


async def reach(job: training.Job, step: int) -> None:
    """Returns once the server has finished this step for the first time."""
    seen = 0

    def is_reached() -> bool:
        # Reading the whole file each time would take a large share of a core from the job.
        nonlocal seen
        new = work.marks(job.progress, seen)
        seen += len(new)
        return any(mark.counted == SERVER and mark.round >= step for mark in new)

    await processes.until(is_reached, f"step {step}", timeout=900, interval=0.02)


async def kill(job: training.Job, index: int) -> None:
    """Kills the process of a trainer or of the server, once that has computed a step."""
    while True:
        pids = [mark.pid for mark in work.marks(job.progress) if mark.counted == index]
        if pids and any(process.pid == pids[-1] for _, process in processes.family()):
            processes.kill(pids[-1])
            return
        if any(mark.counted == SERVER and mark.round == job.steps - 1 for mark in work.marks(job.progress)):
            raise RuntimeError("the job ended before all kills: raise --steps or --step-ms")
        await asyncio.sleep(0.02)


def repeats(job: training.Job) -> Counter[int]:
    """How many steps each trainer, and the server, has computed again."""
    computed = Counter((mark.counted, mark.round) for mark in work.marks(job.progress))
    repeated: Counter[int] = Counter()
    for (index, _), count in computed.items():
        repeated[index] += count - 1
    return +repeated
