"""A role's clocks and random values repeat through evictions, rewinds and forks on a real cluster."""

import asyncio
import datetime
import random
import threading
import time
import uuid
from collections.abc import Awaitable, Callable
from typing import Any

import pytest

import rekindle
from tools.cluster import TIMEOUT, until

HOUR = 3600


@rekindle.step(readonly=True)
async def line() -> None:
    pass


def evicted_once(provider: Any, body: Callable[[bool], Awaitable[Any]]) -> list[Any]:
    """Returns what `body` gives in the first run and in a replay. Its argument tells them apart."""
    seen: list[Any] = []

    async def flow(ctx: rekindle.Context) -> None:
        seen.append(await body(bool(seen)))
        await ctx.signal("end")

    provider.app.workflow(flow)
    with provider.serve() as client:
        handle = client.start(flow)
        until(lambda: handle.status().status == "waiting")
        handle.send("end")
        assert provider.end(handle) == ("completed", [])
    assert len(seen) == 2
    return seen


def test_an_evicted_role_gets_the_values_of_its_first_run(make_provider: Any) -> None:
    provider = make_provider(evict_after=0.01)

    def read() -> list[object]:
        return [time.time(), time.monotonic(), asyncio.get_running_loop().time(), datetime.datetime.now(), random.random(), uuid.uuid4()]

    async def body(_: bool) -> list[list[object]]:
        before = read()
        await asyncio.gather(provider.do("work"), asyncio.sleep(0.01))
        return [before, read()]

    began = time.time()
    first, second = evicted_once(provider, body)
    assert first == second
    assert began < first[0][0] < first[1][0] < time.time()


def test_a_lengthened_sleep_does_not_put_the_clock_ahead(make_provider: Any) -> None:
    async def body(is_replay: bool) -> float:
        await asyncio.sleep(HOUR if is_replay else 0.01)
        return time.time() if is_replay else 0

    assert time.time() - HOUR / 2 < evicted_once(make_provider(evict_after=0.01), body)[1] < time.time() + HOUR / 2


@pytest.mark.parametrize("has_loaded", [True, False])
def test_a_replayed_poll_finds_a_thread_as_the_first_run_did(make_provider: Any, has_loaded: bool) -> None:
    async def body(is_replay: bool) -> bool:
        gate = threading.Event()
        loading = asyncio.ensure_future(asyncio.to_thread(gate.wait, TIMEOUT))
        await asyncio.sleep(0.01)
        if has_loaded and is_replay:
            threading.Timer(0.2, gate.set).start()
        elif has_loaded:
            gate.set()
            await asyncio.wait([loading])
        await asyncio.sleep(0.01)
        is_done = loading.done()
        gate.set()
        await loading
        return is_done

    assert evicted_once(make_provider(evict_after=0.01), body) == [has_loaded] * 2


@pytest.mark.filterwarnings("ignore::rekindle.OrphanedStepsWarning")
@pytest.mark.parametrize("draw", [uuid.uuid4, random.random])
def test_a_fork_and_a_rewind_renew_only_the_draws_past_their_line(provider: Any, draw: Callable[[], object]) -> None:
    async def flow(ctx: rekindle.Context) -> list[str]:
        kept = [str(draw()), str(ctx.uuid()), await provider.book(str(draw()))]
        await line()
        booked = await provider.book(str(draw()))
        await ctx.signal("end")
        return [*kept, booked]

    provider.app.workflow(flow)
    with provider.serve() as client:
        handle = client.start(flow)
        until(lambda: handle.status().questions)
        first = provider.effects[1]
        fork = handle.fork(step="line")
        handle.rewind(step="line")
        for session in (handle, fork):
            session.send("end")
        rewound, forked = (session.result(TIMEOUT, or_paused=True) for session in (handle, fork))
    assert rewound[:3] == forked[:3] and rewound[2] == provider.effects[0]
    assert len({first, rewound[3], forked[3]}) == 3
    assert f"undo {first}" in provider.effects
