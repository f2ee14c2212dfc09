"""Test workflows whose steps have their effect, but then fail, hang or time out.

It adds the workflows `doubting` and `wavering`, of which the second is nondeterministic. `value` has two scripts, and
the number of runs of a compensation that fail. A word is `crash`, `save`, `fail`, or `STEP:ENDING,ENDING` with a step
from `OPTIONS` and the endings of its first runs. Each run records its effect first. The role catches a step's error,
and creates the file `caught`.

* `raise`, `refuse`: raises the error of a refused connection; a terminal one.
* a number: raises an error with that HTTP status. After `final`, a terminal error wraps it.
* `own`: raises an error of the app that no step declares.
* `bug`, `sold`: raises a built-in error; one that the step `vend` declares as a refusal.
* `skip`, `later`: raises `NotExecuted`; asks for a retry.
* `reset`: raises an error whose cause is a lost connection.
* `die`: crashes.
* `hang`: waits for the file `finish`, or until it is cancelled.
* `late`: ignores its timeout, and succeeds once `caught` exists.
* `slow`: likewise, but later, and it records `arrive` then.
* `object`: returns a value that cannot be stored.
* `lost`: makes the lookup find nothing.
"""

import asyncio
import contextlib
import itertools
import threading
from collections.abc import Callable
from email.message import Message
from typing import Any
from urllib.error import HTTPError

from job import Job

import rekindle

SOON = rekindle.Retry(attempts=2, initial=0.01)
NEVER = rekindle.Retry(initial=3600, max=3600)


class PaymentError(Exception):
    pass


ERRORS: dict[str | None, Callable[[], Exception]] = {
    "raise": ConnectionRefusedError,
    "refuse": lambda: rekindle.TerminalError("refused"),
    "bug": ValueError,
    "own": PaymentError,
    "sold": IndexError,
    "skip": rekindle.NotExecuted,
    "later": lambda: rekindle.RetryAfter(0.01),
}


def run_number(job: Job, name: str) -> int:
    job.record(f"{name} {rekindle.idempotency_key()}")
    return next(number for number in itertools.count() if job.first_time(f"{name}-{number}"))


async def act(job: Job, word: str) -> object:
    name, _, endings = word.partition(":")
    ending = dict(enumerate(endings.split(","))).get(run_number(job, name))
    if ending == "reset":
        raise RuntimeError("no reply") from ConnectionResetError()
    if ending in ERRORS:
        raise ERRORS[ending]()
    if ending and (status := ending.removeprefix("final")).isdigit():
        error = HTTPError("/charges", int(status), "failed", Message(), None)
        if status == ending:
            raise error
        raise rekindle.TerminalError("rejected") from error
    if ending == "die":
        job.crash_point("step")
    if ending == "hang":
        await job.wait_for("finish")
    if ending in ("late", "slow"):
        with contextlib.suppress(asyncio.CancelledError):
            await job.wait_for("caught")
        await job.wait_for("caught")
    if ending == "slow":
        await asyncio.sleep(0.3)
        run_number(job, "arrive")
    return threading.Lock() if ending == "object" else (job, name)


def revoke(receipt: tuple[Job, str]) -> None:
    job, name = receipt
    number = run_number(job, f"undo-{name}")
    if job.crash == "kill":
        job.crash_point("undo")
    if number < job.value[2]:
        raise ConnectionResetError


async def search(job: Job, word: str) -> tuple[Job, str]:
    run_number(job, "find")
    if "lost" in word:
        raise rekindle.NotExecuted
    return job, "order"


OPTIONS: dict[str, dict[str, Any]] = {
    "debit": {"idempotent": True},
    "post": {"idempotent": True, "timeout": 2},
    "lock": {"idempotent": True, "compensate": revoke},
    "hold": {"idempotent": True, "compensate": revoke, "timeout": 2},
    "order": {"unknown": search, "compensate": revoke, "timeout": 2},
    "ask": {"unknown": search, "timeout": 2},
    "insist": {"idempotent": True, "compensate": revoke, "timeout": 2, "retry": SOON},
    "linger": {"idempotent": True, "compensate": revoke, "retry": NEVER},
    "notify": {"retry": NEVER},
    "plain": {},
    "vend": {"refusals": IndexError},
}


async def play(ctx: rekindle.Context, job: Job) -> None:
    script: list[str] = ctx.restored or job.value[0 if job.first_time("started") else 1]
    for at, word in enumerate(script):
        if word == "crash":
            job.crash_point("role")
        elif word == "save":
            await ctx.checkpoint(script[at:])
        elif word == "fail":
            raise rekindle.TerminalError("failed")
        else:
            name = word.partition(":")[0]
            try:
                await ctx.step(name, act, job, word, **OPTIONS[name])
            except Exception:
                job.first_time("caught")
