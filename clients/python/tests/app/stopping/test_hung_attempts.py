"""A retry around `wait_for` joins the abandoned attempt. If that is safe to repeat, its code also runs again, in case it hangs."""

import asyncio
import threading
import time
import types

import pytest

import rekindle
from rekindle.worker.steps import spares
from tools.cluster import TIMEOUT, until

# A list in a closure would be part of a call's identity, so that a change between a timeout and its retry would make another call.
keys, runs, errors, timeouts = [], [], [], []


@pytest.fixture(autouse=True)
def empty_lists():
    for notes in (keys, runs, errors, timeouts):
        notes.clear()


async def keep_trying(call):
    while True:
        try:
            return await asyncio.wait_for(call(), 0.05)
        except asyncio.TimeoutError:
            timeouts.append(None)


@pytest.mark.parametrize("is_async", [True, False])
@pytest.mark.parametrize("hangs", [1, 2])
def test_a_retry_gets_past_a_hung_idempotent_attempt_under_the_same_key(make_provider, is_async, hangs):
    provider = make_provider(cancel_grace=0.1)
    provider.hold("hang")

    def in_thread():
        keys.append(rekindle.idempotency_key())
        if len(keys) <= hangs:
            provider.gates["hang"].wait()
        return "paid"

    async def on_loop():
        keys.append(rekindle.idempotency_key())
        if len(keys) <= hangs:
            await asyncio.Event().wait()
        return "paid"

    pay = rekindle.step(idempotent=True)(on_loop if is_async else in_thread)

    @provider.app.workflow
    async def flow(ctx):
        return [await keep_trying(pay), await provider.do("mail")]

    with provider.serve() as client:
        handle = client.start(flow)
        assert (handle.result(TIMEOUT), provider.end(handle)) == (["paid", "mail"], ("completed", []))
    assert len(keys) > hangs
    assert len(set(keys)) == 1


@pytest.mark.parametrize("others", ["hang", "refuse"])
def test_a_slow_attempt_is_not_cut_short(make_provider, others):
    provider = make_provider(cancel_grace=0.01)

    @rekindle.step(idempotent=True)
    async def render():
        runs.append(None)
        if len(runs) > 1 and others == "refuse":
            raise rekindle.TerminalError("a request with this key is in progress")
        if len(runs) > 1:
            await asyncio.Event().wait()
        while len(runs) < 4:
            await asyncio.sleep(0.01)
        return "first"

    @provider.app.workflow
    async def flow(ctx):
        return await keep_trying(render)

    with provider.serve() as client:
        handle = client.start(flow)
        assert (handle.result(TIMEOUT), provider.end(handle)) == ("first", ("completed", []))


@pytest.fixture
def long_attempt(monkeypatch):
    """The wait for a second run is limited by the time that the first took."""
    monkeypatch.setattr(spares, "time", types.SimpleNamespace(monotonic=lambda: time.monotonic() + TIMEOUT))


async def retry_once(call):
    first = asyncio.ensure_future(call())
    while not runs:
        await asyncio.sleep(0.01)
    first.cancel()
    await asyncio.wait([first])
    return await call()


@pytest.mark.parametrize("succeeds", [True, False])
def test_the_error_of_a_slow_attempt_waits_for_the_second_run(make_provider, long_attempt, succeeds):
    provider = make_provider(cancel_grace=0.01)

    @rekindle.step(idempotent=True)
    async def pay():
        runs.append(None)
        if len(runs) == 1:
            while len(runs) < 2:
                await asyncio.sleep(0.01)
            errors.append(ConnectionError("first"))
            raise errors[0]
        while not errors:
            await asyncio.sleep(0.01)
        await asyncio.sleep(0.05)
        if not succeeds:
            raise ConnectionError("second")
        return "paid"

    @provider.app.workflow
    async def flow(ctx):
        try:
            return await retry_once(pay)
        except ConnectionError as error:
            return str(error)

    with provider.serve() as client:
        assert client.start(flow).result(TIMEOUT) == ("paid" if succeeds else "first")


def test_the_next_step_waits_for_a_thread_that_the_slow_attempt_has_overtaken(make_provider, long_attempt):
    provider, results = make_provider(cancel_grace=0.01), []
    has_second_run = threading.Event()
    provider.hold("second run")

    @rekindle.step(idempotent=True)
    def set_status():
        runs.append(None)
        if len(runs) == 1:
            has_second_run.wait(TIMEOUT)
        else:
            has_second_run.set()
            provider.gates["second run"].wait()
        provider.effects.append("rendering")

    @provider.app.workflow
    async def flow(ctx):
        results.append(await retry_once(set_status))
        await provider.do("done")

    with provider.serve() as client:
        handle = client.start(flow)
        until(lambda: results)
        provider.catch_up(client)
        provider.release("second run")
        assert provider.end(handle) == ("completed", [])
    assert provider.effects == ["rendering", "rendering", "done"]


@pytest.mark.parametrize("options", [{}, {"idempotent": True, "compensate": print}, {"idempotent": True, "timeout": TIMEOUT}])
def test_any_other_step_runs_once(make_provider, options):
    provider = make_provider(cancel_grace=0.01)

    @rekindle.step(**options)
    async def render():
        runs.append(None)
        while len(timeouts) < 5:
            await asyncio.sleep(0.01)
        return "done"

    @provider.app.workflow
    async def flow(ctx):
        return await keep_trying(render)

    with provider.serve() as client:
        assert client.start(flow).result(TIMEOUT) == "done"
    assert len(runs) == 1
