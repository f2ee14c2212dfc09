"""Flow control in the Python SDK. The conformance suite runs it on a cluster."""

import asyncio
import functools

import pytest

import rekindle
from rekindle import testing


def test_a_rate_spaces_attempts_after_its_burst_and_each_key_has_its_own(solo):
    @rekindle.step(limit="provider", limit_key=lambda tenant, limit: tenant)
    async def charge(tenant, limit):
        return limit

    async def role(ctx):
        began, minutes = ctx.now(), []
        for tenant in "aaaab":
            assert await charge(tenant, limit="its own") == "its own"
            minutes.append(round((ctx.now() - began).total_seconds() / 60))
        return minutes

    app = solo(role)
    app.limit("provider", rate="6/h", burst=2)
    assert testing.run(app) == [0, 0, 10, 20, 20]


def test_more_steps_than_a_role_may_queue_all_run_within_the_limit(solo):
    running, peaks = set(), []

    async def call(number):
        running.add(number)
        await asyncio.sleep(0)
        peaks.append(len(running))
        running.remove(number)
        return number

    async def role(ctx):
        return await asyncio.gather(*(ctx.step("call", call, number, limit="provider") for number in range(70)))

    app = solo(role)
    app.limit("provider", concurrent=2)
    assert (testing.run(app, replay=False), max(peaks)) == (list(range(70)), 2)


def test_no_crash_keeps_a_permit(solo):
    async def role(ctx):
        return [await ctx.step("abs", abs, -number, idempotent=True, limit="provider") for number in (1, 2)]

    app = solo(role)
    app.limit("provider", rate="1/s", concurrent=1)
    assert testing.simulate(app, crash="everywhere").result == [1, 2]


def test_a_function_keeps_its_own_limit_argument_and_an_unknown_limit_is_an_error(solo):
    async def role(ctx):
        own = [await ctx.step("query", lambda limit: limit, limit=value) for value in (10, None, (5, 10))]
        with pytest.raises(rekindle.UsageError, match="the app's limits are: `provider`"):
            await ctx.step("charge", lambda: None, limit="provder")
        with pytest.raises(rekindle.UsageError, match=r"functools.partial\(<lambda>, limit='all'\)"):
            await ctx.step("query", lambda limit: limit, limit="all")
        return [*own[:2], list(own[2]), await ctx.step("query", functools.partial(lambda limit: limit, limit="all"))]

    app = solo(role)
    app.limit("provider", concurrent=1)
    assert testing.run(app) == [10, None, [5, 10], "all"]


@pytest.mark.parametrize(
    "options",
    [{}, {"rate": 10}, {"rate": "0/s"}, {"rate": "10/fortnight"}, {"concurrent": 0}, {"concurrent": 1, "burst": 2}],
)
def test_an_invalid_limit_is_rejected(options):
    with pytest.raises(rekindle.AppError, match="limit `provider`"):
        rekindle.App("shop").limit("provider", **options)


@pytest.mark.parametrize("options", [{"debounce": 1}, {"priority": "high"}, {"priority": 1 << 31}])
def test_an_invalid_start_is_rejected_before_it_is_sent(options):
    with rekindle.Client("127.0.0.1:1") as client, pytest.raises(rekindle.InvalidRequest):
        client.start("shop", **options)


@pytest.mark.parametrize("empty", [[], ()])
def test_an_empty_limit_is_refused_because_it_may_be_an_argument(solo, empty):
    async def role(ctx):
        with pytest.raises(rekindle.UsageError, match=r"step `query`: an empty `limit`.*functools.partial\(<lambda>, limit="):
            await ctx.step("query", lambda limit=None: limit, limit=empty)

    testing.run(solo(role))
