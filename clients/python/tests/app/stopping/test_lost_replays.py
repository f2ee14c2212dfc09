"""A replay of unedited code that skips an open wait does not act, and a replay or a trial that cannot continue ends."""

import asyncio
import contextlib
import time
from datetime import datetime, timezone

import pytest
import tenacity

import rekindle
from rekindle import testing
from tools.cluster import TIMEOUT, until

pytestmark = pytest.mark.filterwarnings("ignore::rekindle.OrphanedStepsWarning")


def wake(provider, handle, signal="go"):
    """Sends the signal once the session is evicted, so that it replays."""
    until(lambda: handle.status().status == "waiting")
    handle.send(signal)
    return provider.end(handle)


@pytest.mark.parametrize(("edition", "status"), [(1, "completed"), (2, "paused"), (3, "paused")])
def test_a_retry_with_a_time_limit_makes_no_unnoticed_attempt_in_a_replay(make_provider, edition, status):
    provider, attempts = make_provider(edition=edition, evict_after=0.01), []

    @rekindle.step(idempotent=True)
    async def charge():
        attempts.append(rekindle.idempotency_key())
        if len(attempts) == 1:
            await asyncio.sleep(0.1)
            raise ConnectionError

    @provider.app.workflow
    async def flow(ctx):
        # The limit stands for a replay that is faster than the first run, on any machine.
        retrying = tenacity.AsyncRetrying(stop=tenacity.stop_after_delay(TIMEOUT if attempts else 0.05), wait=tenacity.wait_fixed(0.01))
        with contextlib.suppress(tenacity.RetryError):
            await retrying(charge_in_time)
        await ctx.signal("go")

    async def charge_in_time():
        await asyncio.wait_for(charge(), TIMEOUT)

    with provider.serve() as client:
        handle = client.start(flow)
        assert wake(provider, handle) == (status, [] if status == "paused" else [("go", "changed")])
        if status == "paused":
            reason = handle.status().reason
            assert "skips its open wait for the signal `go`, and runs step `charge`" in reason
            assert "read outside a step" in reason
            assert len(attempts) == 1
            handle.resume(accept_changes=True)
            handle.result(TIMEOUT)
    assert len(attempts) == 2


@pytest.mark.parametrize("edition", [2, 3])
def test_a_timer_that_is_due_may_be_skipped_with_the_wait_that_it_races(make_provider, edition):
    provider, runs = make_provider(edition=edition, evict_after=0.01), []

    @provider.app.workflow
    async def flow(ctx):
        await provider.do("begin")
        if not runs:
            runs.append(None)
            tasks = [asyncio.ensure_future(it) for it in (ctx.signal("cancel"), ctx.sleep(1.5))]
            await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
        await asyncio.wait_for(provider.do("send"), TIMEOUT)

    with provider.serve() as client:
        assert provider.end(client.start(flow)) == ("completed", [])
    assert provider.effects == ["begin", "send"]


@pytest.mark.parametrize("kind", ["heartbeat", "polling"])
def test_a_wait_that_has_outlasted_a_timer_does_not_race_the_next_one(make_provider, kind):
    provider, runs, rounds = make_provider(), [], []

    async def beat(ctx):
        while True:
            await ctx.sleep(0.2)
            rounds.append(None)

    async def poll(ctx):
        answer = asyncio.ensure_future(ctx.signal("go"))
        while not (await asyncio.wait([answer], timeout=0.2))[0]:
            rounds.append(None)

    @provider.app.workflow
    async def flow(ctx):
        heartbeat = asyncio.ensure_future(beat(ctx) if kind == "heartbeat" else asyncio.sleep(0))
        await provider.do("begin")
        runs.append(None)
        if len(runs) == 1:
            rounds.clear()
            await (ctx.signal("go") if kind == "heartbeat" else poll(ctx))
        await provider.do("charge")
        heartbeat.cancel()

    with provider.serve() as client:
        handle = client.start(flow)
        until(lambda: runs and len(rounds) > 2)
        handle.pause()
        until(lambda: handle.status().status == "paused")
        handle.resume()
        assert provider.end(handle) == ("paused", [])
        assert "skips its open wait for the signal `go`" in handle.status().reason
    assert provider.effects == ["begin"]


@pytest.mark.parametrize("edition", [2, 3])
def test_a_restored_role_may_run_a_step_before_the_wait_at_its_checkpoint(make_provider, edition):
    provider = make_provider(edition=edition, evict_after=0.01)

    @provider.app.workflow(checkpoint_every=1)
    async def flow(ctx):
        if ctx.restored:
            await provider.do("reconnect")
        else:
            await provider.do("connect")
            await ctx.checkpoint(True)
        await ctx.signal("go")

    with provider.serve() as client:
        assert wake(provider, client.start(flow)) == ("completed", [])
    assert provider.effects == ["connect", "reconnect"]


def test_the_timer_after_a_skipped_one_runs_its_full_time(make_provider):
    provider, runs = make_provider(evict_after=0.01), []

    @provider.app.workflow
    async def flow(ctx):
        runs.append(None)
        if len(runs) == 1:
            await ctx.sleep(1.5)
        await provider.do("first reminder")
        await ctx.sleep(datetime(2100, 1, 1, tzinfo=timezone.utc))
        await provider.do("second reminder")

    with provider.serve() as client:
        handle = client.start(flow)
        provider.reach("first reminder")
        until(lambda: handle.status().status in ("waiting", "completed"))
        handle.terminate()
    assert provider.effects == ["first reminder"]


@pytest.mark.parametrize("kind", ["signal", "timer"])
def test_a_wait_may_be_skipped_once_its_timeout_of_asyncio_has_expired(provider, kind):
    runs = []

    @provider.app.workflow
    async def flow(ctx):
        await provider.do("begin")
        if not runs:
            runs.append(None)
            await asyncio.gather(asyncio.wait_for(ctx.signal("approve") if kind == "signal" else ctx.sleep("1h"), 1), outage())
        await provider.do("escalate")

    async def outage():
        for _ in range(5):
            await asyncio.sleep(0)
        time.sleep(1)
        raise MemoryError

    with provider.serve() as client:
        assert provider.end(client.start(flow)) == ("completed", [])
    assert provider.effects == ["begin", "escalate"]


def test_a_read_before_the_wait_is_listed_and_a_further_round_of_polling_pauses(make_provider):
    provider, runs = make_provider(evict_after=0.01), {}

    @rekindle.step(readonly=True)
    async def poll():
        pass

    @rekindle.step(readonly=True)
    async def fill_cache():
        pass

    @provider.app.workflow
    async def flow(ctx, kind: str):
        await poll()
        if runs.setdefault(kind, ctx) is not ctx:
            await (poll() if kind == "poll" else fill_cache())
        await ctx.signal("go")
        await provider.do(kind)

    with provider.serve() as client:
        polling, caching = client.start(flow, "poll"), client.start(flow, "cache")
        assert wake(provider, caching) == ("completed", [("go", "changed")])
        assert wake(provider, polling) == ("paused", [])
    assert provider.effects == ["cache"]


def test_the_kit_finds_a_replay_that_skips_its_wait():
    app, runs = rekindle.App("lost"), []

    @app.workflow
    async def flow(ctx):
        runs.append(None)
        if len(runs) > 1:
            await ctx.step("charge", int)
        await ctx.sleep("1h")

    with pytest.raises(testing.Nondeterminism, match="charge"):
        testing.run(flow)


@pytest.mark.parametrize("is_polling", [False, True])
def test_a_replay_that_differs_inside_an_expired_wait_for_pauses(make_provider, is_polling):
    provider = make_provider(evict_after=0.01, claim_timeout=0.2 if is_polling else TIMEOUT)

    async def outlast(ctx):
        try:
            await ctx.sleep("1h")
        except asyncio.CancelledError:
            for _ in range(1 + len(provider.effects)):
                await ctx.sleep(0.01)

    async def poll():
        while True:
            await asyncio.sleep(TIMEOUT)

    @provider.app.workflow
    async def flow(ctx):
        background = asyncio.ensure_future(poll() if is_polling else asyncio.sleep(0))
        await asyncio.gather(asyncio.wait_for(outlast(ctx), 0.1), return_exceptions=True)
        await provider.do("after")
        background.cancel()
        await ctx.signal("go")

    with provider.serve() as client:
        handle = client.start(flow)
        provider.reach("after")
        assert wake(provider, handle) == ("paused", [])
        assert "it has to run step `do`, but it sleeps" in handle.status().reason


@pytest.mark.parametrize("edition", [1, 3])
@pytest.mark.parametrize("following", ["step", "wait"])
def test_a_replay_may_repeat_slow_work_beside_a_heartbeat(make_provider, edition, following):
    provider, runs = make_provider(edition=edition, claim_timeout=0.1), []

    async def beat():
        await provider.do("alive")
        # Only the replay reaches a second beat.
        await asyncio.sleep(0.01 if len(runs) > 1 else TIMEOUT)
        await provider.do("alive")

    @provider.app.workflow
    async def flow(ctx):
        runs.append(None)
        heartbeat = asyncio.ensure_future(beat())
        await asyncio.to_thread(time.sleep, 1 if len(runs) > 1 else 3)
        if following == "step":
            await provider.charge("store")
        await ctx.signal("go")
        await heartbeat

    with provider.serve() as client:
        handle = client.start(flow)
        until(lambda: handle.status().questions)
        handle.pause()
        until(lambda: handle.status().status == "paused")
        handle.resume()
        until(lambda: len(runs) > 1)
        handle.send("go")
        assert provider.end(handle) == ("completed", []), handle.status().reason


@pytest.mark.parametrize("kind", ["wait_for", "polling"])
def test_the_trial_of_a_role_that_never_blocks_ends(provider, cluster, tmp_path, kind):
    @provider.app.workflow
    async def flow(ctx):
        await provider.do("begin")
        if kind == "polling":
            await asyncio.gather(ctx.signal("go"), asyncio.sleep(3600))
        await asyncio.wait_for(ctx.signal("go"), 3600)

    with provider.serve() as client:
        handle = client.start(flow)
        until(lambda: handle.status().questions)
        cluster.cli("session", "export", handle.id, "--to", tmp_path)
        handle.terminate()
    assert testing.replay(provider.app, tmp_path).verdicts["same"] == 1


def test_a_replay_that_skips_its_receive_pauses(make_provider):
    protocol = rekindle.Protocol("global protocol P(role a, role b) { go() from a to b; }")
    provider, runs = make_provider(protocol=protocol, evict_after=0.01), []
    flow = provider.app

    @flow.role("a")
    async def a(ctx):
        await ctx.signal("go")
        await ctx.send("b", "go")

    @flow.role("b")
    async def b(ctx):
        runs.append(None)
        await provider.do("begin")
        if len(runs) > 1:
            await provider.do("stray")
        await ctx.receive("a")

    with provider.serve() as client:
        handle = client.start(flow)
        until(lambda: handle.status().status == "waiting")
        handle.send("go", role="a")
        assert provider.end(handle) == ("paused", [])
        assert "it skips its open `receive`, and runs step `do`" in handle.status().reason
        assert provider.effects == ["begin"]
        handle.resume(accept_changes=True)
        handle.result(TIMEOUT)
    assert provider.effects == ["begin", "stray"]


@pytest.mark.parametrize("edition", [2, 3])
def test_a_timer_that_a_checkpoint_has_ended_is_not_missed(make_provider, edition):
    provider, crashes = make_provider(edition=edition, evict_after=0.01), []

    @provider.app.workflow
    async def flow(ctx):
        for round in range(ctx.restored or 0, 2):
            await ctx.checkpoint(round)
            if round == 0:
                tasks = [asyncio.ensure_future(it) for it in (ctx.signal("go"), ctx.sleep("1h"))]
                await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
                tasks[1].cancel()
                await asyncio.wait(tasks)
            elif not crashes:
                await provider.do("before")
                crashes.append(None)
                raise MemoryError
            else:
                await provider.do("before")
                await provider.do("after")

    with provider.serve() as client:
        assert wake(provider, client.start(flow)) == ("completed", [])
    assert provider.effects == ["before", "after"]


def test_a_journal_at_half_of_its_limit_gets_a_warning(provider):
    @provider.app.workflow
    async def flow(ctx):
        for _ in range(350):
            await ctx.step("fill", bytes, 200_000, idempotent=True)

    with provider.serve() as client:
        handle = client.start(flow)
        handle.result(TIMEOUT)
        assert any("50% of the limit" in line.text and "`ctx.checkpoint`" in line.text for line in handle.logs())
