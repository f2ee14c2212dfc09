"""A retry around `wait_for` joins the abandoned attempt. In case that hangs, a loop replaces it, and `hedge=True` runs its code again beside it."""

import asyncio
import functools
import threading
import time
import types

import pytest

import rekindle
from rekindle import testing
from rekindle.ai.steps import check_options
from rekindle.worker.steps import hedging
from rekindle.worker.transport.link import Link
from tools.cluster import TIMEOUT, until

# A list in a closure would be part of a call's identity, so that a change between a timeout and its retry would make another call.
keys, runs, errors, timeouts, releases = [], [], [], [], []


@pytest.fixture(autouse=True)
def empty_lists():
    for notes in (keys, runs, errors, timeouts, releases):
        notes.clear()


async def keep_trying(call):
    while True:
        try:
            return await asyncio.wait_for(call(), 0.05)
        except asyncio.TimeoutError:
            timeouts.append(None)


@pytest.mark.parametrize("is_async", [True, False])
@pytest.mark.parametrize("hangs", [1, 2])
def test_a_retry_gets_past_a_hung_attempt_of_a_hedged_step_under_the_same_key(make_provider, is_async, hangs):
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

    pay = rekindle.step(idempotent=True, hedge=True)(on_loop if is_async else in_thread)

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

    @rekindle.step(idempotent=True, hedge=True)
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
    """The wait for a hedged attempt is limited by the time that the first took."""
    monkeypatch.setattr(hedging, "time", types.SimpleNamespace(monotonic=lambda: time.monotonic() + TIMEOUT))


async def retry_once(call):
    first = asyncio.ensure_future(call())
    while not runs:
        await asyncio.sleep(0.01)
    first.cancel()
    await asyncio.wait([first])
    return await call()


@pytest.mark.parametrize("succeeds", [True, False])
def test_the_error_of_a_slow_attempt_waits_for_the_hedged_one(make_provider, long_attempt, succeeds):
    provider = make_provider(cancel_grace=0.01)

    @rekindle.step(idempotent=True, hedge=True)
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

    @rekindle.step(idempotent=True, hedge=True)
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


def retry_warnings(handle):
    return [line.text for line in handle.logs() if line.level == "warning" and "kept a retry waiting" in line.text]


@pytest.mark.parametrize(
    ("options", "remedies"),
    [
        ({}, [(True, False)]),
        ({"compensate": print}, [(True, False)]),
        ({"idempotent": True, "timeout": TIMEOUT}, []),
    ],
)
def test_any_other_step_runs_once_and_the_session_names_the_remedies(make_provider, options, remedies):
    provider = make_provider(cancel_grace=0.01)

    @rekindle.step(**options)
    async def render():
        runs.append(None)
        while not releases:
            await asyncio.sleep(0.01)
        return "done"

    @provider.app.workflow
    async def flow(ctx):
        return await keep_trying(render)

    with provider.serve() as client:
        handle = client.start(flow)
        until(lambda: runs and len(retry_warnings(handle)) >= len(remedies))
        earlier = len(timeouts)
        until(lambda: len(timeouts) >= earlier + 3)
        releases.append(None)
        assert handle.result(TIMEOUT) == "done"
        assert [("`timeout=`" in text, "`hedge=True`" in text) for text in retry_warnings(handle)] == remedies
    assert len(runs) == 1


@pytest.mark.parametrize(("options", "offers_hedge"), [({}, True), ({"compensate": print}, False)])
def test_a_retry_that_keeps_waiting_leaves_an_idempotent_attempt_alone(make_provider, options, offers_hedge):
    provider = make_provider(cancel_grace=0.01)

    @rekindle.step(idempotent=True, **options)
    async def render():
        runs.append(None)
        while not releases:
            await asyncio.sleep(0.01)
        return "done"

    @provider.app.workflow
    async def flow(ctx):
        return await retry_once(render)

    with provider.serve() as client:
        handle = client.start(flow)
        until(lambda: retry_warnings(handle))
        releases.append(None)
        assert (handle.result(TIMEOUT), ["`hedge=True`" in text for text in retry_warnings(handle)]) == ("done", [offers_hedge])
    assert len(runs) == 1


@pytest.mark.parametrize("is_async", [True, False])
@pytest.mark.parametrize("is_reversible", [False, True])
@pytest.mark.parametrize("hangs", [1, 2])
def test_a_loop_replaces_the_hung_attempt_of_an_idempotent_step_under_the_same_key(make_provider, is_async, is_reversible, hangs):
    provider, starts = make_provider(cancel_grace=0.1, evict_after=0.01), []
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

    pay = rekindle.step(idempotent=True, compensate=refund if is_reversible else None)(on_loop if is_async else in_thread)

    @provider.app.workflow
    async def flow(ctx):
        starts.append(None)
        receipt = await keep_trying(pay)
        await ctx.signal("end")
        return await provider.do(receipt)

    with provider.serve() as client:
        handle = client.start(flow)
        until(lambda: len(keys) > hangs and handle.status().questions)
        provider.release("hang")
        until(lambda: handle.status().status == "waiting")
        handle.send("end")
        assert (handle.result(TIMEOUT), provider.end(handle), errors) == ("paid", ("completed", []), [])
    assert (len(starts) > 1, len(set(keys))) == (True, 1)


def test_a_session_is_evicted_although_a_late_success_follows_its_idle_report(make_provider, monkeypatch):
    provider, frames, write = make_provider(cancel_grace=0.01, evict_after=1), [], Link.write
    monkeypatch.setattr(Link, "write", lambda link, header, *rest, **options: (frames.append(header), write(link, header, *rest, **options)))
    provider.hold("hang")

    @rekindle.step(idempotent=True, timeout=0.01)
    def pay():
        provider.gates["hang"].wait()

    @provider.app.workflow
    async def flow(ctx):
        with pytest.raises(rekindle.StepTimeout):
            await pay()
        await ctx.signal("end")

    with provider.serve() as client:
        handle = client.start(flow)
        until(lambda: handle.status().questions and '"idle"' in frames[-1])
        provider.release("hang")
        until(lambda: handle.status().status == "waiting")
        handle.send("end")
        assert provider.end(handle)[0] == "completed"


def refund(receipt):
    errors.append(f"refunded {receipt}")


def test_a_slow_idempotent_step_ends_at_last_and_never_runs_twice_at_once(make_provider):
    provider = make_provider(cancel_grace=0.05)

    @rekindle.step(idempotent=True)
    async def render():
        runs.append("begin")
        try:
            await asyncio.sleep(0.5)
        finally:
            runs.append("end")
        return "done"

    @provider.app.workflow
    async def flow(ctx):
        return await keep_trying(render)

    with provider.serve() as client:
        handle = client.start(flow)
        assert (handle.result(TIMEOUT), provider.end(handle)) == ("done", ("completed", []))
    assert runs == ["begin", "end"] * (len(runs) // 2)


async def hang_once():
    runs.append(None)
    if len(runs) == 1:
        await asyncio.Event().wait()
    return "done"


@pytest.mark.parametrize("options", [{"idempotent": True, "hedge": True}, {"readonly": True}])
def test_a_retry_gets_past_an_undeclared_hedged_step_and_any_read(make_provider, options):
    provider = make_provider(cancel_grace=0.01)

    @provider.app.workflow
    async def flow(ctx):
        if "readonly" in options:
            return await retry_once(rekindle.step(**options)(hang_once))
        return await retry_once(lambda: ctx.step("render", hang_once, **options))

    with provider.serve() as client:
        handle = client.start(flow)
        assert (handle.result(TIMEOUT), retry_warnings(handle)) == ("done", [])


def test_a_function_gets_its_own_hedge_through_a_partial_or_as_a_declared_step(provider):
    def trade(hedge=None):
        return hedge

    @provider.app.workflow
    async def flow(ctx):
        declared = rekindle.step(idempotent=True, hedge=True)(trade)
        direct = [await ctx.step("a", trade, idempotent=True, hedge=True), await ctx.step("b", functools.partial(trade, hedge=0.5))]
        return [*direct, await declared(hedge="gold"), await declared()]

    with provider.serve() as client:
        assert client.start(flow).result(TIMEOUT) == [None, 0.5, "gold", None]


def test_a_replay_takes_the_option_for_no_change(make_provider):
    provider, starts = make_provider(evict_after=0.01), []

    def pay(cents):
        keys.append(rekindle.idempotency_key())

    @provider.app.workflow
    async def flow(ctx):
        options = {"hedge": True} if starts else {}
        starts.append(None)
        await ctx.step("first", pay, 1, idempotent=True, **options)
        await rekindle.step(idempotent=True, **options)(pay)(2)
        await ctx.signal("end")

    with provider.serve() as client:
        handle = client.start(flow)
        until(lambda: handle.status().status == "waiting")
        handle.send("end")
        assert provider.end(handle) == ("completed", [])
    assert (len(starts) > 1, len(keys)) == (True, 2)


OBSTACLES = [
    ({}, "`idempotent=True`"),
    ({"idempotent": True, "compensate": print}, "compensation"),
    ({"idempotent": True, "limit": "renders"}, "`limit`"),
    ({"idempotent": True, "timeout": 1}, "its timeout"),
    ({"idempotent": True, "heartbeat_timeout": 1}, "its timeout"),
    ({"idempotent": True, "hedge": "1s"}, "True or False"),
]


@pytest.mark.parametrize(("options", "reason"), [*OBSTACLES, ({"readonly": True}, "read-only")])
def test_the_decorator_refuses_the_option_where_it_cannot_apply(options, reason):
    with pytest.raises(rekindle.UsageError, match=f"`hedge.*{reason}"):
        rekindle.step(**{"hedge": True} | options)


@pytest.mark.parametrize(("options", "reason"), OBSTACLES)
def test_a_call_refuses_the_option_where_it_cannot_apply(options, reason):
    app = rekindle.App("renders")
    app.limit("renders", concurrent=1)

    @app.workflow
    async def flow(ctx):
        with pytest.raises(rekindle.UsageError, match=f"`hedge.*{reason}"):
            await ctx.step("render", hang_once, **{"hedge": True} | options)

    testing.run(flow)
    assert runs == []


def test_a_transaction_refuses_the_option():
    sql = pytest.importorskip("rekindle.sql")
    with pytest.raises(rekindle.UsageError, match="`hedge`.*`timeout=`"):
        sql.transaction(hedge=True)


def test_the_step_of_a_framework_refuses_the_option():
    with pytest.raises(rekindle.UsageError, match="`hedge`.*`timeout`"):
        check_options({"idempotent": True, "hedge": True}, "tool `search`")
