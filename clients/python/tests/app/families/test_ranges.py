"""Messages to and from a part of a family."""


import pytest
from helpers import APPS

import rekindle
from rekindle import testing
from tools.cluster import TIMEOUT, until

JOBS = APPS / "jobs"


def app_of(protocol):
    return rekindle.App("test", protocol=JOBS / "jobs.scr", global_protocol=protocol)


@pytest.mark.parametrize("size", [2, 4])
def test_a_member_multicasts_to_the_others_and_gathers_from_them(size):
    app = app_of("Others")

    @app.role("W")
    async def member(ctx):
        if ctx.index > 1:
            return await ctx.send("W[1]", "y", (await ctx.receive("W[1]")).payload * ctx.index)
        await ctx.send("W[*]", "x", 10)
        return [message.payload for message in await ctx.gather("W")]

    assert testing.run(app, sizes={"W": size}, crash="everywhere") == [20, 30, 40][: size - 1]


@pytest.mark.parametrize("size", [2, 3])
def test_a_gather_ends_with_its_range(size):
    app = app_of("Ranges")

    @app.role("a")
    async def a(ctx):
        await ctx.send(f"W[2..{ctx.size('W')}]", "go")
        rest, _, turns = await ctx.gather("W"), await ctx.receive("W[1]"), await ctx.gather("W")
        await ctx.send("W[1]", "stop")
        return [[message.label, message.index] for message in (*rest, *turns)]

    @app.role("W")
    async def member(ctx):
        if ctx.index == 1:
            await ctx.send("a", "first")
        await ctx.receive("a")
        for label in ("rest", "turn") if ctx.index > 1 else ():
            await ctx.send("a", label)

    expected = [[label, index] for label in ("rest", "turn") for index in range(2, size + 1)]
    assert testing.run(app, sizes={"W": size}, crash="everywhere") == expected


@pytest.mark.parametrize("size", [2, 3])
def test_a_gather_covers_a_member_and_the_range_after_it(size):
    app = app_of("Split")

    @app.role("a")
    async def a(ctx):
        return len(await ctx.gather("W"))

    @app.role("W")
    async def member(ctx):
        await ctx.send("a", "y")

    assert testing.run(app, sizes={"W": size}) == size


def test_an_external_member_that_missed_a_quorum_votes_in_the_next(cluster, client):
    cluster.deploy(JOBS / "voting.py")
    handle = client.start("voting")

    def vote(member, question):
        role = f"voter[{member}]"
        until(lambda: any((it.role, it.number) == (role, question) for it in handle.status().questions))
        handle.signal(role, "vote", 10 * question + member, question=question)

    for member, question in [(1, 1), (2, 1), (3, 2), (1, 2)]:
        vote(member, question)
    assert handle.result(TIMEOUT) == [[11, 12], [21, 23]]
