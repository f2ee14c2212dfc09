"""Steps whose outcome is in doubt: lookups that fail, and attempts that outlast their timeout."""

import asyncio
import threading
import time

import pytest

import rekindle
from rekindle.testing import run
from rekindle.worker.transport.link import Link


@pytest.fixture
def timed_out(monkeypatch):
    """Is set by the warning that a thread outlasts its step."""
    event = threading.Event()
    monkeypatch.setattr(Link, "log", lambda _self, _level, text: "still runs" in text and event.set())
    return event


def test_a_lookup_that_raises_is_retried_in_place_of_the_step(solo):
    calls = []

    def lookup():
        calls.append("lookup")
        if calls.count("lookup") < 3:
            raise ConnectionError

    async def role(ctx):
        await ctx.step("charge", lambda: calls.append("charge"), unknown=lookup, retry=3)

    run(solo(role), crash="everywhere")
    assert calls == ["charge", "lookup", "lookup", "lookup"]


def test_the_outcome_stays_unknown_if_no_lookup_answers(solo):
    async def role(ctx):
        await ctx.step("charge", int, unknown=lambda: 1 / 0)

    with pytest.raises(rekindle.SessionPaused, match="OutcomeUnknown.*lookup failed with ZeroDivisionError"):
        run(solo(role), crash="everywhere", strict=True)


def test_a_lookup_can_report_that_the_step_did_not_happen(solo):
    calls = []

    def lookup():
        calls.append("lookup")
        raise rekindle.NotExecuted

    async def role(ctx):
        await ctx.step("charge", lambda: calls.append("charge"), unknown=lookup)

    run(solo(role), crash="everywhere", strict=True)
    assert calls == ["charge", "lookup", "charge"]


def test_a_retry_waits_for_the_thread_and_takes_its_success(solo, timed_out):
    attempts = []

    def book():
        attempts.append(rekindle.step_attempt())
        return timed_out.wait(120)

    async def role(ctx):
        return await ctx.step("book", book, timeout=0.01, retry=3)

    assert run(solo(role), replay=False) is True
    assert attempts == [1]


def test_a_success_after_the_last_timeout_is_compensated(solo):
    undone, gave_up = [], threading.Event()

    async def role(ctx):
        with pytest.raises(rekindle.StepTimeout):
            await ctx.step("book", lambda: gave_up.wait(120) and "seat", timeout=0.01, compensate=undone.append)
        gave_up.set()

    run(solo(role))
    assert undone == ["seat"]


def test_a_coroutine_that_blocks_past_its_timeout_times_out(solo):
    async def fetch():
        time.sleep(0.05)

    async def role(ctx):
        with pytest.raises(rekindle.StepTimeout):
            await ctx.step("fetch", fetch, timeout=0.01)

    run(solo(role))


@pytest.mark.parametrize("is_threaded", [False, True])
def test_a_late_success_is_recorded_if_only_a_later_incarnation_would_retry(solo, timed_out, is_threaded):
    booked, undone = threading.Event(), []

    async def block():
        time.sleep(0.05)
        booked.set()

    book = (lambda: timed_out.wait(120) and booked.set()) if is_threaded else block

    async def role(ctx):
        loser = asyncio.ensure_future(ctx.step("book", book, timeout=0.01, retry=3, compensate=undone.append))
        await asyncio.sleep(0)
        loser.cancel()
        assert await ctx.step("wait", lambda: booked.wait(30))
        assert undone == []

    run(solo(role), replay=False)
    assert undone == [None], "the success that nothing has claimed is compensated when the role ends"
