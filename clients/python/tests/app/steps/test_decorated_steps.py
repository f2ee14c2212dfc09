"""`@rekindle.step`, and replacing a step in a test."""

import asyncio

import pytest

import rekindle
from rekindle import testing

calls = []


@pytest.fixture(autouse=True)
def no_earlier_calls():
    calls.clear()


@rekindle.step
def double(number: int) -> int:
    calls.append(number)
    return 2 * number


@rekindle.step(idempotent=True, retry=2, name="download")
async def fetch(url: str, timeout: int = 0) -> int:
    if url == "flaky" and rekindle.step_attempt() == 1:
        raise ConnectionError
    return len(url) + timeout


async def role(ctx):
    return [await double(4), await fetch("flaky", timeout=10)]


def test_a_step_is_a_plain_call_outside_a_session():
    assert (double(2), asyncio.run(fetch("ab"))) == (4, 2)
    with pytest.raises(rekindle.UsageError, match="no option `retries`"):
        rekindle.step(retries=3)


def test_a_step_is_recorded_with_its_options(solo):
    report = testing.simulate(solo(role), crash="everywhere")
    assert (report.result, calls) == ([8, 15], [4])
    assert report.events["a"].count("finished step `download`") == 2


def test_a_test_replaces_a_step_by_function_or_name(solo):
    assert testing.run(solo(role), steps={double: lambda number: -number, "download": lambda url, timeout: url}) == [
        -4,
        "flaky",
    ]
    assert not calls
    with pytest.raises(rekindle.UsageError, match="must map steps to functions"):
        testing.run(solo(role), steps={double: 3})


@pytest.mark.parametrize("is_tracked", [True, False])
def test_a_step_can_opt_out_of_the_tracking_of_its_arguments(solo, is_tracked):
    reads = []

    class Rows(list):
        def __iter__(self):
            reads.append(1)
            return super().__iter__()

    @rekindle.step(readonly=True, track_arguments=is_tracked)
    def count(rows):
        return len(rows)

    async def role(ctx):
        return await count(Rows([1, 2]))

    assert testing.run(solo(role, record_arguments=False)) == 2
    assert bool(reads) == is_tracked
