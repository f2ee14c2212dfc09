"""The end of a role waits for the tasks that still work, and lists those that it gives up on."""

import asyncio
import contextlib
import time

import pytest

from rekindle.worker.stopping import survivors
from tools.cluster import TIMEOUT

GRACE = 0.2
LONGER = 2.5 * GRACE


@pytest.fixture(autouse=True)
def short_grace(monkeypatch):
    monkeypatch.setattr(survivors, "_MIN_GRACE_SECONDS", GRACE)
    monkeypatch.setattr(survivors, "_WORKING_PERIODS", 2 * TIMEOUT / GRACE)


async def until_cancelled():
    with contextlib.suppress(asyncio.CancelledError):
        await asyncio.Event().wait()


async def drains(provider):
    await until_cancelled()
    for _ in range(3):
        await provider.do("mail")
        await asyncio.sleep(GRACE)
    await provider.do("last")


async def waits_until_quiet(provider):
    await until_cancelled()
    with contextlib.suppress(asyncio.TimeoutError):
        await asyncio.wait_for(asyncio.Queue().get(), LONGER)
    await provider.do("last")


async def computes(provider):
    try:
        await asyncio.Event().wait()
    finally:
        await asyncio.to_thread(time.sleep, LONGER)
        await provider.do("last")


async def blocks(provider):
    await until_cancelled()
    await asyncio.Event().wait()


async def spins(provider):
    while True:
        with contextlib.suppress(asyncio.CancelledError):
            await asyncio.sleep(TIMEOUT)


async def idles(provider):
    await until_cancelled()
    while True:
        with contextlib.suppress(asyncio.CancelledError):
            await asyncio.sleep(GRACE / 3)


async def listens(provider):
    await until_cancelled()
    while True:
        with contextlib.suppress(asyncio.TimeoutError):
            await asyncio.wait_for(asyncio.Future(), GRACE / 3)
        await asyncio.sleep(GRACE / 3)


async def oversleeps(provider):
    await until_cancelled()
    await asyncio.sleep(10 * TIMEOUT)


async def polls(provider):
    try:
        await asyncio.Event().wait()
    finally:
        for _ in range(8):
            await asyncio.sleep(GRACE / 3)
        await provider.do("last")


async def never_ends(provider):
    await until_cancelled()
    while True:
        with contextlib.suppress(asyncio.CancelledError):
            await asyncio.to_thread(time.sleep, GRACE / 3)


def run_beside(provider, works):
    @provider.app.workflow
    async def flow(ctx, name: str):
        task = asyncio.ensure_future(globals()[name](provider))
        task.outcome = "an attribute of the app"
        await provider.do("order")

    with provider.serve() as client:
        handles = [client.start(flow, work.__name__) for work in works]
        return [provider.end(handle) for handle in handles]


@pytest.mark.parametrize("edition", [2, 3])
def test_a_cleanup_that_works_beyond_the_grace_is_awaited(make_provider, edition):
    provider = make_provider(edition=edition, cancel_grace=0.01)
    assert run_beside(provider, [drains, waits_until_quiet, computes, polls]) == [("completed", [])] * 4
    assert (provider.effects.count("mail"), provider.effects.count("last")) == (3, 4)


@pytest.mark.parametrize("edition", [2, 3])
def test_a_task_without_work_is_dropped_and_listed(make_provider, edition):
    works = [blocks, spins, idles, listens, oversleeps]
    ends = run_beside(make_provider(edition=edition, cancel_grace=0.01), works)
    assert ends == [("completed", [(work.__name__, "failed")]) for work in works]


@pytest.mark.parametrize("seconds", [GRACE / 3, 10 * TIMEOUT])
def test_a_task_that_only_waits_for_durable_timers_is_dropped(make_provider, seconds):
    provider = make_provider(cancel_grace=0.01)

    async def ticks(ctx):
        await until_cancelled()
        while True:
            await ctx.sleep(seconds)

    @provider.app.workflow
    async def flow(ctx):
        task = asyncio.ensure_future(ticks(ctx))
        await provider.do("order")
        assert not task.done()

    with provider.serve() as client:
        assert provider.end(client.start(flow)) == ("completed", [("ticks", "failed")])


def test_the_wait_for_a_working_task_has_a_limit(make_provider, monkeypatch):
    monkeypatch.setattr(survivors, "_WORKING_PERIODS", 2)
    assert run_beside(make_provider(cancel_grace=0.01), [never_ends]) == [("completed", [("never_ends", "failed")])]


def test_a_working_task_is_dropped_before_its_session_times_out(make_provider, monkeypatch):
    monkeypatch.setattr(survivors, "_RESERVED_PERIODS", 10 * TIMEOUT / GRACE)
    provider = make_provider(cancel_grace=0.01)

    async def beats():
        await until_cancelled()
        while True:
            await provider.do("beat")
            await asyncio.sleep(GRACE / 3)

    @provider.app.workflow
    async def flow(ctx):
        task = asyncio.ensure_future(beats())
        await provider.do("order")
        assert not task.done()

    with provider.serve() as client:
        status, listed = provider.end(client.start(flow, timeout=10 * TIMEOUT))
    assert (status, ("beats", "failed") in listed) == ("completed", True)


def test_a_role_without_steps_drops_a_sleeping_cleanup_before_its_session_times_out(make_provider, monkeypatch):
    monkeypatch.setattr(survivors, "_RESERVED_PERIODS", 10 * TIMEOUT / GRACE)
    monkeypatch.setattr(survivors, "_WORKING_PERIODS", 1_000_000)
    provider = make_provider(cancel_grace=0.01)

    async def watches():
        try:
            await asyncio.Event().wait()
        finally:
            await asyncio.sleep(20 * TIMEOUT)

    @provider.app.workflow
    async def flow(ctx):
        task = asyncio.ensure_future(watches())
        await ctx.sleep(0.01)
        assert not task.done()

    with provider.serve() as client:
        assert provider.end(client.start(flow, timeout=10 * TIMEOUT)) == ("completed", [("watches", "failed")])
