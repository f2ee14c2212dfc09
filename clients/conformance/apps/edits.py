"""A deterministic role whose script is edited at its first crash. ../README.md describes the scripts."""

import asyncio

from job import Job

import rekindle


def refund(receipt: tuple[Job, str]) -> None:
    job, item = receipt
    job.record(f"undo-{item} {rekindle.idempotency_key()}")


@rekindle.step(idempotent=True, retry=2, compensate=refund)
def pay(job: Job, item: str) -> tuple[Job, str]:
    job.record(f"{item} {rekindle.idempotency_key()}")
    if item.endswith("?") and job.first_time(item):
        raise ConnectionError(item)
    return job, item


@rekindle.step(idempotent=True, varies=["body"])
def mail(job: Job, body: str) -> tuple[Job, str]:
    job.record(f"{body} {rekindle.idempotency_key()}")
    return job, body


async def play(ctx: rekindle.Context, job: Job) -> list[str]:
    results: list[str] = []
    for word in job.value[0 if job.first_time("started") else 1]:
        verb, _, items = word.partition(":")
        if verb == "crash":
            job.crash_point(items)
        elif verb == "fail":
            raise rekindle.TerminalError(" ".join(results))
        elif verb == "wait":
            await ctx.signal("go")
        elif verb == "sleep":
            await ctx.sleep(int(items))
        elif verb == "mail":
            results.append((await mail(job, items))[1])
        elif verb == "pay" or await ctx.patched("extra", each=True):
            results += [item for _, item in await asyncio.gather(*(pay(job, item) for item in items.split("+")))]
    return results
