"""A step that the agent holds, because its replay has left an open wait, does not start once its caller has given up."""

import asyncio
import contextlib

from tools.cluster import TIMEOUT, until


def test_a_held_step_that_is_abandoned_on_the_way_back_to_the_wait_never_starts(make_provider):
    provider, runs = make_provider(evict_after=0.01, claim_timeout=TIMEOUT), []

    @provider.app.workflow
    async def flow(ctx):
        await provider.do("begin")
        runs.append(None)
        if len(runs) > 1:
            stray = asyncio.ensure_future(provider.do("stray"))
            await asyncio.sleep(0.1)
            stray.cancel()
            await asyncio.wait([stray])
        await ctx.signal("go")
        await provider.do("end")

    with provider.serve() as client:
        handle = client.start(flow)
        until(lambda: handle.status().status == "waiting")
        handle.send("go")
        assert provider.end(handle) == ("completed", [])
    assert provider.started == ["begin", "end"]


def test_an_abandoned_step_never_starts_on_the_way_back_to_a_wait_that_has_been_answered(make_provider):
    provider, answers = make_provider(evict_after=0.01, claim_timeout=TIMEOUT), []

    @provider.app.workflow
    async def flow(ctx):
        await provider.do("begin")
        if answers:
            with contextlib.suppress(asyncio.TimeoutError):
                await asyncio.wait_for(provider.do("stray"), 0.1)
        answers.append(await ctx.signal("go"))
        await ctx.signal("end")
        await provider.do("end")

    with provider.serve() as client:
        handle = client.start(flow)
        handle.send("go")
        until(lambda: answers and handle.status().status == "waiting")
        handle.send("end")
        assert provider.end(handle) == ("completed", [])
    assert provider.started == ["begin", "end"]
