"""Pools and loops whose members stay down after a failure."""


import pytest
from helpers import APPS

import rekindle
from rekindle import testing

JOBS = APPS / "jobs"


def app_of(protocol):
    return rekindle.App("test", protocol=JOBS / "jobs.scr", global_protocol=protocol)


def test_dispatch_returns_the_item_of_a_crashed_member_as_a_dead_letter():
    app = app_of("Mortal")

    @app.role("reader")
    async def reader(ctx):
        return [[reply.item, reply.label, reply.sender] for reply in await ctx.dispatch("worker", range(2))]

    @app.role("worker", count=2)
    async def worker(ctx):
        while (message := await ctx.receive("reader")).label != "stop":
            if ctx.index == 2:
                raise ValueError("broken")
            await ctx.send("reader", "ready", message.payload)

    assert testing.run(app) == [[0, "ready", "worker[1]"], [1, "crash", "worker[2]"]]


def test_a_later_dispatch_gives_no_item_to_a_crashed_member():
    app = app_of("MortalTwice")

    @app.role("reader")
    async def reader(ctx):
        first = await ctx.dispatch("worker", range(2), label="item")
        second = await ctx.dispatch("worker", range(2, 6), label="again")
        return [reply.payload for reply in first + second]

    @app.role("worker", count=2)
    async def worker(ctx):
        for stop in ("stop", "end"):
            while (message := await ctx.receive("reader")).label != stop:
                if ctx.index == 1:
                    raise ValueError("broken")
                await ctx.send("reader", "ready", message.payload)

    assert testing.run(app) == [None, 1, 2, 3, 4, 5]


def test_dispatch_gives_no_further_item_to_a_crashed_member():
    app = app_of("Mortal")

    @app.role("reader")
    async def reader(ctx):
        return [reply.payload for reply in await ctx.dispatch("worker", range(10))]

    @app.role("worker", count=2)
    async def worker(ctx):
        while (message := await ctx.receive("reader")).label != "stop":
            if message.payload == 1:
                raise ValueError("poison")
            await ctx.sleep(1)
            await ctx.send("reader", "ready", message.payload)

    assert testing.run(app) == [0, None, *range(2, 10)]


def test_dispatch_continues_if_a_member_crashes_before_its_first_request():
    app = app_of("MortalAsking")
    handled = []

    @app.role("reader")
    async def reader(ctx):
        await ctx.dispatch("worker", range(5))
        await ctx.send("worker[*]", "bye")
        return "done"

    @app.role("worker", count=2)
    async def worker(ctx):
        if ctx.index == 2:
            raise ValueError("the model does not load")
        await ctx.send("reader", "want")
        while (message := await ctx.receive("reader")).label != "stop":
            handled.append(message.payload)
            await ctx.send("reader", "want")
        await ctx.receive("reader")

    assert (testing.run(app, replay=False), handled) == ("done", list(range(5)))


def test_a_pool_whose_only_member_has_crashed_is_left_without_a_stop():
    app = app_of("MortalAsking")

    @app.role("reader")
    async def reader(ctx):
        await ctx.dispatch("worker", [])
        await ctx.send("worker[*]", "bye")
        return "done"

    @app.role("worker", count=1)
    async def worker(ctx):
        raise ValueError("the model does not load")

    assert testing.run(app) == "done"


@pytest.mark.parametrize("size", [1, 3])
def test_collect_ends_although_the_lane_of_a_crashed_member_continues(size):
    app = app_of("MortalRows")

    @app.role("writer")
    async def writer(ctx):
        return sorted([message.label async for message in ctx.collect("worker")])

    @app.role("worker", count=size)
    async def worker(ctx):
        await ctx.send("writer", "row", ctx.index)
        if ctx.index == 1:
            raise ValueError("broken")
        await ctx.sleep(1)
        await ctx.send("writer", "stop")

    assert testing.run(app) == ["crash"] + ["row"] * size + ["stop"] * (size - 1)


def test_on_failure_takes_precedence_over_crash():
    app = app_of("FailOrCrash")

    @app.role("a")
    async def a(ctx):
        message = await ctx.receive("b", rekindle.Failure)
        return [message.label, message.payload.attempts]

    @app.role("b")
    async def b(ctx):
        raise ValueError("broken")

    assert testing.run(app) == ["failed", 2]


def test_a_send_to_a_member_that_does_not_exist_names_the_members():
    app = app_of("Mortal")

    @app.role("reader")
    async def reader(ctx):
        await ctx.send("worker[4]", "item", 0)
        await ctx.receive()

    @app.role("worker", count=3)
    async def worker(ctx):
        await ctx.receive("reader")

    with pytest.raises(Exception, match=r"the members of that family are `worker\[1\]` to `worker\[3\]`"):
        testing.run(app)
