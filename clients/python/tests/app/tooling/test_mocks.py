"""A test runs no real code by mistake."""

import asyncio
import contextlib

import pytest

import rekindle
from rekindle import testing

pytestmark = pytest.mark.filterwarnings("error::rekindle.testing.MockWarning")

app = rekindle.App("mocks")
real = []


@pytest.fixture(autouse=True)
def nothing_has_run():
    real.clear()


def refund(receipt):
    real.append("refund")


def find():
    real.append("find")


@rekindle.step(compensate=refund, unknown=find)
def charge():
    real.append("charge")


def mock(*_):
    pass


@app.workflow
async def order(ctx, fails=False):
    with contextlib.suppress(Exception):
        await charge()
    if fails:
        raise rekindle.TerminalError("sold out")


@app.workflow
async def nested(ctx):
    await ctx.step("outer", lambda: charge())


@pytest.mark.parametrize(
    ("workflow", "options", "warning", "refusal"),
    [
        (order, {"steps": {"chrage": mock}}, "`chrage` matched no step, and the real `charge`", "`chrage` misspelt"),
        (order, {"steps": {charge: mock}, "input": True}, "its real compensation ran", 'add "refund"'),
        (order, {"steps": {charge: mock}, "crash": "everywhere"}, "its real lookup ran", 'add "find"'),
        (nested, {"steps": {charge: mock, "outer": testing.REAL}}, "calls the real one", "calls the real one"),
    ],
)
def test_a_mistake_is_refused_in_strict_mode_and_reported_otherwise(workflow, options, warning, refusal):
    with pytest.raises(testing.UnmockedStep, match=refusal):
        testing.run(workflow, **options, strict_mocks=True)
    assert real == []
    with pytest.warns(testing.MockWarning, match=warning), contextlib.suppress(rekindle.SessionFailed):
        testing.run(workflow, **options)


@pytest.mark.parametrize("name", [refund, "refund", "compensate charge"])
def test_a_compensation_is_mocked_by_function_or_name(name):
    refunds = []
    testing.run(order, steps={name: refunds.append})
    with pytest.raises(rekindle.SessionFailed):
        testing.run(order, True, steps={charge: testing.REAL, name: refunds.append}, strict_mocks=True)
    assert (real, refunds) == (["charge", "charge"], [None])


def test_a_step_that_reads_its_key_can_be_called_directly():
    @rekindle.step
    async def identify():
        return rekindle.idempotency_key(), rekindle.step_attempt()

    assert asyncio.run(identify()) != asyncio.run(identify())
    with testing.step_context("key", attempt=2):
        assert (asyncio.run(identify()), rekindle.idempotency_key()) == (("key", 2), "key")
    with pytest.raises(rekindle.UsageError, match="step_context"):
        rekindle.idempotency_key()


@pytest.mark.parametrize("is_given", [True, False])
def test_steps_use_the_objects_of_an_async_test(is_given):
    async def connect():
        return asyncio.get_running_loop()

    async def query(loop):
        return await loop.run_in_executor(None, id, loop)

    async def ask(ctx):
        return await ctx.step("query", query, ctx.loaded, idempotent=True)

    async def test():
        pooled, loop = rekindle.App("pooled"), await connect()
        pooled.on_load(pytest.fail if is_given else connect)
        state = loop if is_given else None
        assert await testing.run_async(pooled.workflow(ask), state=state, crash="everywhere") == id(loop)

    asyncio.run(test())


def test_the_mock_of_a_maps_function_gets_its_decoded_items():
    @rekindle.App("mocks").map(workers=1)
    async def send(pair: tuple[int, int]):
        real.append("send")

    assert testing.run(send, [[1, 2]], steps={send: repr}, strict_mocks=True).results == ["(1, 2)"]
    assert real == []


@rekindle.step(name="charge")
def quote():
    return "quoted"


@app.workflow
async def namesakes(ctx):
    return [await quote(), await charge()]


def test_steps_with_one_name_have_their_own_mocks():
    for key in (charge, "charge"):
        steps = {quote: testing.REAL, key: lambda: "mocked"}
        assert testing.run(namesakes, steps=steps, strict_mocks=True) == ["quoted", "mocked"]
    for entry in (testing.REAL, mock):
        with pytest.raises(testing.UnmockedStep, match="`charge` has no mock"):
            testing.run(namesakes, steps={quote: entry}, strict_mocks=True)
    with pytest.warns(testing.MockWarning, match="share the mock"):
        testing.run(namesakes, steps={quote: mock})
    assert not real
