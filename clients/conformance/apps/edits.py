"""Test workflows whose deterministic role makes other calls after its first crash, as if its code had been edited.

It adds the deterministic workflows `edited` and `strict`, which report a changed argument and pause for it. Their
second script stands for new code, or for a branch on a hidden value. In TypeScript and Rust, `unguarded` sleeps before
a loop with checkpoints.

* `pay:X`, `pay:X+Y`: a step with two attempts and a compensation; concurrent ones. The first attempt for `X?` fails.
* `mail:X`: a step whose argument `X` varies.
* `patch:X`: `pay:X`, if the role is patched.
* `wait`, `sleep:N`: waits for the signal `go`; sleeps for `N` seconds.
* `crash`, `crash:NAME`: crash point.
* `fail`: fails the session, with the results so far.
* `load`, `load:TYPE`: Rust only: a step returns a struct, or an edited form of it; another takes that and a `HashSet`.
* `reversed`: Rust only: makes two steps of one closure, and awaits the second first.
"""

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
