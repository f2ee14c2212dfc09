"""Waiting for a message until a time, and for a child session."""

import asyncio
from datetime import datetime, timedelta

import pytest

import rekindle
from rekindle.testing import Signal, run, simulate


def test_a_receive_may_time_out_at_a_time(make_app):
    app = make_app("ok() from b to a;")
    app.external("b")

    @app.role()
    async def a(ctx):
        start = ctx.now()
        await ctx.sleep("1h")
        with pytest.raises(rekindle.UsageError, match="needs a time zone"):
            await ctx.receive("b", timeout=datetime(2030, 1, 1))
        with pytest.raises(rekindle.Timeout):
            await ctx.receive("b", timeout=start + timedelta(hours=2))
        waited = ctx.now() - start
        await ctx.receive("b")
        return waited

    assert run(app, signals=[Signal("b", "ok", after="5h")], crash="everywhere") == 2 * 3600


def test_a_child_can_be_awaited(make_app):
    app = make_app()
    app.external("b")

    @app.role()
    async def a(ctx, number: int | None):
        await ctx.send("b", "go")
        if number is not None:
            await ctx.sleep(number)
            return number
        children = [await ctx.start(app, number) for number in (3, 2, 1)]
        return [await children[0], *await asyncio.gather(*children[1:])]

    report = simulate(app, crash="everywhere")
    assert (report.result, report.elapsed) == ([3, 2, 1], timedelta(seconds=3))
