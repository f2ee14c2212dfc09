"""A role that acts differently after its crash. ../README.md describes the scripts."""

import asyncio

from job import Job

import rekindle


def perform(job: Job, effect: str) -> tuple[Job, str]:
    job.record(f"{effect} {rekindle.idempotency_key()}")
    if effect.endswith("!"):
        job.crash_point("step")
    return job, effect


def undo(receipt: tuple[Job, str]) -> None:
    job, effect = receipt
    job.record(f"undo-{effect} {rekindle.idempotency_key()}")


def find(job: Job, effect: str) -> tuple[Job, str]:
    job.record(f"find-{effect} {rekindle.idempotency_key()}")
    if "lost" in effect:
        raise rekindle.NotExecuted
    return job, effect


@rekindle.step(idempotent=True)
def charge(job: Job, effect: str) -> tuple[Job, str]:
    return perform(job, effect)


@rekindle.step(idempotent=True, compensate=undo)
def reserve(job: Job, effect: str) -> tuple[Job, str]:
    return perform(job, effect)


@rekindle.step(unknown=find, compensate=undo)
def book(job: Job, effect: str) -> tuple[Job, str]:
    return perform(job, effect)


@rekindle.step(readonly=True)
def read(job: Job, effect: str) -> tuple[Job, str]:
    return perform(job, effect)


STEPS = {"charge": charge, "reserve": reserve, "book": book, "read": read}


async def play(ctx: rekindle.Context, job: Job) -> object:
    script: list[str] = ctx.restored or job.value[0 if job.first_time("started") else 1]
    result: object = None
    for at, word in enumerate(script):
        if word == "crash":
            job.crash_point("role")
        elif word == "save":
            await ctx.checkpoint(script[at:])
        elif word == "ask":
            result = await ctx.signal("approve", int, about=script[at:], state=script[at:])
        elif word.endswith(":url"):
            callback = ctx.callback(int)
            await STEPS[word.split(":")[0]](job, callback.url)
            job.crash_point("role")
            job.first_time("listening")
            result = await callback
        else:
            await asyncio.gather(*(STEPS[effect.split(":")[0]](job, effect) for effect in word.split("+")))
    return result
