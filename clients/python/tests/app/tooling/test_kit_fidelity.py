"""A test behaves as the cluster does: with mocked children, asyncio's timeouts, and limits inside steps."""

import asyncio
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from datetime import timedelta
from unittest.mock import Mock

import pytest

import rekindle
from rekindle import testing

app = rekindle.App("desk", max_restarts=1)
app.limit("provider", rate="2/s")


@dataclass
class Claim:
    cents: int


@app.workflow
async def refund(ctx, claim: Claim) -> Claim:
    return Claim(-claim.cents)


@app.workflow
async def ticket(ctx, target: str) -> list:
    try:
        called = await ctx.call(target, Claim(5), type=Claim)
    except rekindle.SessionFailed as error:
        return [error.reason]
    return [called.cents, (await (await ctx.start(target, Claim(7), type=Claim))).cents]


@pytest.mark.parametrize("key", [refund, "desk.refund"], ids=["function", "name"])
def test_a_mock_replaces_a_child_through_crashes(key):
    steps = {key: lambda claim: Claim(2 * claim.cents)}
    assert testing.run(ticket, "desk.refund", steps=steps, strict_mocks=True, crash="everywhere") == [10, 14]


def test_a_mocked_child_needs_no_code_and_can_fail():
    mock = Mock(side_effect=ValueError("no funds"))
    assert testing.run(ticket, "billing", steps={"billing": mock}, strict_mocks=True) == ["role `child` failed: ValueError: no funds"]
    mock.assert_called_once_with({"cents": 5})


def test_the_real_child_runs_only_if_no_mock_was_meant_for_it():
    assert testing.run(ticket, "desk.refund", steps={refund: testing.REAL}, strict_mocks=True) == [-5, -7]
    with pytest.raises(testing.UnmockedStep, match='name it "desk.refund"'):
        testing.run(ticket, "desk.refund", steps={"refund": Mock()})


@app.workflow
async def wait(ctx, kind: str) -> str:
    async def twice():
        await ctx.sleep("40m")
        await ctx.sleep("40m")

    async def poll():
        answer = asyncio.ensure_future(ctx.signal("go"))
        while not (await asyncio.wait([answer], timeout=1))[0]:
            pass

    if kind == "race":
        answer = asyncio.ensure_future(ctx.signal("go"))
        done, _ = await asyncio.wait([answer, asyncio.ensure_future(asyncio.sleep(3600))], return_when=asyncio.FIRST_COMPLETED)
        return "in time" if answer in done else "late"
    try:
        await asyncio.wait_for({"signal": lambda: ctx.signal("go"), "sleeps": twice, "poll": poll}[kind](), 3600)
    except asyncio.TimeoutError:
        return "late"
    return "in time"


@pytest.mark.parametrize(
    ("kind", "after", "result", "minutes"),
    [
        ("signal", "30m", "in time", 30),
        ("signal", "2h", "late", 60),
        ("signal", None, "late", 60),
        ("sleeps", None, "late", 60),
        ("poll", "30d", "late", 60),
        ("race", "2h", "late", 60),
    ],
)
def test_a_timer_of_asyncio_follows_the_simulated_time(kind, after, result, minutes):
    report = testing.simulate(wait, kind, signals=[testing.Send("go", after=after)] if after else [])
    assert (report.result, report.elapsed // timedelta(minutes=1)) == (result, minutes)


calls = []


@rekindle.step(limit="provider")
def charge(cents):
    calls.append(cents)


@app.workflow
async def batch(ctx, limit: str | None) -> str:
    await ctx.step("book", lambda: None, compensate=lambda _: charge(-1))
    try:
        await ctx.step("all", lambda: charge(1), **({"limit": limit} if limit else {}))
    except rekindle.UsageError as error:
        raise rekindle.TerminalError(str(error)) from None
    return "charged"


def test_a_limited_step_is_refused_inside_a_step_without_its_limit_but_not_in_a_compensation():
    calls.clear()
    with pytest.raises(rekindle.SessionFailed, match='give `all` the option `limit="provider"`'):
        testing.run(batch, None)
    assert calls == [-1]
    assert (testing.run(batch, "provider"), calls) == ("charged", [-1, 1])


def charge_in_threads():
    with ThreadPoolExecutor(2) as pool:
        list(pool.map(charge, [1, 2]))


@app.workflow
async def pooled(ctx) -> None:
    try:
        await ctx.step("all", charge_in_threads)
    except rekindle.UsageError as error:
        raise rekindle.TerminalError(str(error)) from None


def test_a_limited_step_is_refused_in_the_thread_pool_of_a_step_but_not_in_that_of_the_host():
    calls.clear()
    with pytest.raises(rekindle.SessionFailed, match='give `all` the option `limit="provider"`'):
        testing.run(pooled)
    assert not calls
    charge_in_threads()
    assert sorted(calls) == [1, 2]
