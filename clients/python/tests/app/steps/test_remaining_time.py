"""`rekindle.remaining_time()`."""

import asyncio
import math

import pytest

import rekindle
from rekindle import testing
from tools.cluster import TIMEOUT


def hours():
    return None if (left := rekindle.remaining_time()) is None else math.ceil(left / 3600)


def look(ctx, **options):
    return ctx.step("look", hours, idempotent=True, **options)


def test_without_a_timeout_only_that_of_the_step_counts():
    @rekindle.App("unlimited").workflow
    async def main(ctx):
        return [await look(ctx), await look(ctx, timeout="3h"), rekindle.remaining_time()]

    assert testing.run(main) == [None, 3, None]


def test_the_nearest_timeout_counts_and_none_limits_a_cleanup():
    seen = []

    @rekindle.App("limited", timeout="10h").workflow
    async def main(ctx):
        await ctx.step("book", lambda: seen.append(hours()), timeout="2h", compensate=lambda _: seen.append(hours()))
        await ctx.sleep("4h")
        await ctx.step("late", lambda: seen.append(hours()), timeout="9h")
        await ctx.sleep("1d")

    with pytest.raises(rekindle.SessionTimedOut):
        testing.run(main, replay=False)
    assert seen == [2, 6, None]


def test_a_child_inherits_the_timeouts_that_would_stop_it(cluster):
    app = rekindle.App("inherited-timeouts")

    @app.workflow
    async def leaf(ctx):
        return await look(ctx)

    @app.workflow
    async def middle(ctx):
        return await asyncio.gather(ctx.call(leaf), ctx.call(leaf, timeout="2h"))

    @app.workflow
    async def root(ctx):
        detached = await ctx.start(leaf, detach=True)
        return [await ctx.call(middle, timeout="9h"), detached.id]

    with app.serve(endpoints=cluster.endpoints) as client:
        inherited, detached = client.start(root, timeout="5h").result(TIMEOUT, or_paused=True)
        assert (inherited, client.session(detached).result(TIMEOUT)) == ([5, 2], None)
