"""Test workflows whose role calls other steps after its crash, and records each effect with its idempotency key.

The nondeterministic workflows `pausing` and `reporting` run it. `value` has two scripts: one for the role's first
start, and one for any later start without a checkpoint. Every step, lookup and compensation records its word and its
idempotency key.

* `charge:X`, `read:X`: an idempotent step; a read-only one.
* `reserve:X`, `book:X`: a step with a compensation that is idempotent; one that has a lookup, which finds nothing if
  `X` is `lost`.
* `closure:X`: TypeScript and Rust only: an idempotent step whose arguments are not declared.
* `STEP:X!`: the step has a crash point after its effect.
* `STEP:url`: passes a callback's URL to the step; crash point; creates the file `listening`; waits for the callback.
* `A+B`: concurrent steps.
* `save`, `ask`: saves the rest of the script in a checkpoint, or with the question `approve`.
* `crash`: crash point.
"""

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
