"""`rekindle.step_attempt()`."""

import threading

import pytest

import rekindle
from rekindle.testing import run


def test_attempts_count_from_one(solo):
    seen = []

    async def flaky():
        seen.append(rekindle.step_attempt())
        if len(seen) < 3:
            raise ConnectionError

    async def role(ctx):
        await ctx.step("flaky", flaky, retry=rekindle.Retry(initial=0.01))
        with pytest.raises(rekindle.UsageError, match="only available inside"):
            rekindle.step_attempt()
        return await ctx.step("next", rekindle.step_attempt)

    assert run(solo(role), replay=False) == 1
    assert seen == [1, 2, 3]


def test_a_thread_that_timed_out_keeps_its_number(solo):
    seen, retried, reported = [], threading.Event(), threading.Event()

    def slow():
        if rekindle.step_attempt() == 1:
            retried.wait(120)
            seen.append(rekindle.step_attempt())
            reported.set()
        retried.set()

    async def role(ctx):
        await ctx.step("slow", slow, idempotent=True, timeout=0.2, retry=rekindle.Retry(attempts=100, initial=0.01))

    run(solo(role, cancel_grace=0), replay=False)
    assert reported.wait(120) and seen == [1]
