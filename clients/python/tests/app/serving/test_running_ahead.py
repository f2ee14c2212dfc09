"""A role continues without `result` after an early outcome, and in a replay. Both must show it what the frame would have."""

import asyncio
import itertools
import math
import threading
import time
from collections import Counter

import pytest
from helpers.journals import write_edition

import rekindle
from rekindle.serving.claims import Claims
from rekindle.serving.connection import LeasedConnection
from rekindle.worker.steps import ahead
from tools.cluster import TIMEOUT, until

STEPS = 60
UNREAD_STOP_SECONDS = ahead._MAX_UNREAD_STOP_SECONDS
names = (f"ahead-{number}" for number in itertools.count())


@pytest.fixture(autouse=True)
def frames(monkeypatch):
    """Counts the frames of each type. They do not depend on the machine's speed."""
    counts, receive, write = Counter(), Claims.receive, LeasedConnection.write

    def counting_receive(self, id, header, body):
        counts[header["type"]] += 1
        receive(self, id, header, body)

    def counting_write(self, id, header, parts=()):
        counts[header.split('"')[3]] += 1
        write(self, id, header, parts)

    monkeypatch.setattr(Claims, "receive", counting_receive)
    monkeypatch.setattr(LeasedConnection, "write", counting_write)
    monkeypatch.setattr(ahead, "_MAX_EARLY_SECONDS", math.inf)
    monkeypatch.setattr(ahead, "_MAX_UNREAD_STOP_SECONDS", math.inf)
    monkeypatch.setattr(ahead, "_FORECAST_SECONDS", math.inf)
    return counts


def step_frames(frames):
    return {kind: frames[kind] for kind in ("step", "run", "complete", "result", "forecast") if frames[kind]}


def run_twice(cluster, body, between=lambda: None, **settings):
    """Returns what `body` has returned in the first run and in a replay, and the session's last status."""
    app, returned = rekindle.App(next(names), evict_after=TIMEOUT, **settings), []

    @app.workflow
    async def flow(ctx):
        returned.append(await body(ctx))
        await ctx.signal("end")

    with app.serve(endpoints=cluster.endpoints) as client:
        handle = client.start(flow)
        until(lambda: returned)
        handle.pause()
        until(lambda: handle.status().status == "paused")
        between()
        handle.send("end")
        handle.resume()
        until(lambda: handle.status().status in ("paused", "completed"))
        return returned, handle.status()


@rekindle.step(readonly=True)
async def read(value):
    return value


@pytest.mark.parametrize(
    ("commit", "options", "kinds"),
    [
        ("pipelined", {"readonly": True}, "step run complete"),
        ("pipelined", {"idempotent": True}, "step run complete"),
        ("pipelined", {}, "step run complete result"),
        ("sync", {"idempotent": True}, "step run complete result"),
    ],
)
@pytest.mark.parametrize("edition", [2, 3])
def test_frames_per_step(cluster, frames, monkeypatch, commit, options, kinds, edition):
    write_edition(monkeypatch, edition)
    step, live = rekindle.step(name="double", **options)(lambda number: 2 * number), {}

    async def body(ctx):
        return [(await step(number), ctx.now(), ctx.uuid()) for number in range(STEPS)]

    def begin_replay():
        live.update(step_frames(frames))
        frames.clear()

    (first, replay), status = run_twice(cluster, body, begin_replay, commit=commit)
    assert live == dict.fromkeys(kinds.split(), STEPS)
    assert step_frames(frames) == {"step": STEPS, "result": 5, "forecast": 4}
    assert (replay, status.status) == (first, "completed")


def test_a_role_that_has_used_up_its_time_leaves_its_forecast(cluster, frames, monkeypatch):
    monkeypatch.setattr(ahead, "_FORECAST_SECONDS", -1)

    async def body(ctx):
        return [await read(number) for number in range(STEPS)]

    (first, replay), _ = run_twice(cluster, body, frames.clear)
    assert (replay, frames["result"]) == (first, STEPS)


def test_a_changed_argument_within_a_forecast_pauses(cluster):
    amounts = list(range(STEPS))

    async def body(ctx):
        return [await read(amount) for amount in amounts]

    _, status = run_twice(cluster, body, lambda: amounts.__setitem__(10, 999))
    assert status.status == "paused"
    assert "read(10)" in status.reason and "999" in status.reason


@pytest.mark.parametrize("edition", [2, 3])
def test_a_replay_mixes_forecasts_with_all_that_they_leave_out(cluster, monkeypatch, edition):
    write_edition(monkeypatch, edition)

    @rekindle.step(idempotent=True, retry=rekindle.Retry(attempts=2, initial=0))
    def flaky():
        if rekindle.step_attempt() == 1:
            raise OSError
        return "second attempt"

    @rekindle.step(idempotent=True)
    def append(items):
        items.append(len(items))

    async def body(ctx):
        seen, items = [], []

        async def with_callback():
            asyncio.get_running_loop().call_soon(seen.append, "callback")
            return await read("after the callback")

        async def with_timer():
            asyncio.get_running_loop().call_later(0, seen.append, "timer")
            return await read("after the timer")

        others = [
            with_timer,
            flaky,
            with_callback,
            lambda: append(items),
            lambda: read(b"x" * 600_000),
            lambda: asyncio.gather(read("left"), read("right")),
            lambda: ctx.sleep(0),
            lambda: ctx.output(1),
            lambda: ctx.stream(2),
        ]
        for other in others:
            seen += [await read(number) for number in range(3)]
            seen.append((await other(), ctx.now()))
        return seen, items

    (first, replay), status = run_twice(cluster, body)
    assert (replay, status.status, list(status.orphaned_steps)) == (first, "completed", [])


def test_foreseen_steps_are_compensated_newest_first(cluster):
    app, undone = rekindle.App(next(names), evict_after=0.01), []

    @app.workflow
    async def flow(ctx):
        for number in range(8):
            await ctx.step("book", abs, number, compensate=undone.append)
        await ctx.signal("never")

    with app.serve(endpoints=cluster.endpoints) as client:
        handle = client.start(flow)
        until(lambda: handle.status().status == "waiting")
        handle.cancel()
        until(lambda: handle.status().status == "cancelled")
    assert undone == [7, 6, 5, 4, 3, 2, 1, 0]


def test_the_request_of_a_read_is_stored_while_it_runs(cluster):
    app, may_end = rekindle.App(next(names)), threading.Event()
    look_up = rekindle.step(name="look up", readonly=True)(lambda: may_end.wait(TIMEOUT))

    @app.workflow
    async def flow(ctx):
        return await look_up()

    with app.serve(endpoints=cluster.endpoints) as client:
        handle = client.start(flow)
        until(lambda: cluster.json("session", "show", handle.id, "--steps")["timeline"]["entries"])
        may_end.set()
        assert handle.result(TIMEOUT)


def test_a_replay_gets_a_stop_after_the_early_result_that_has_crossed_it(cluster, monkeypatch):
    app, cleanups, delayed = rekindle.App(next(names), evict_after=0.01), [], []
    has_begun, has_stop, receive = threading.Event(), threading.Event(), Claims.receive

    def delaying_receive(self, id, header, body):
        if header["type"] in ("stopping", "stop") and not cleanups:
            delayed.append(lambda: receive(self, id, header, body))
            if header["type"] == "stop":
                has_stop.set()
        else:
            receive(self, id, header, body)

    @rekindle.step(idempotent=True)
    def lock():
        has_begun.set()
        return has_stop.wait(TIMEOUT)

    @app.workflow
    async def flow(ctx):
        is_locked = False
        try:
            is_locked = await lock()
            while delayed:
                asyncio.get_running_loop().call_soon(delayed.pop(0))
            await ctx.signal("never")
        finally:
            cleanups.append(is_locked)
            await ctx.signal("end")

    monkeypatch.setattr(Claims, "receive", delaying_receive)
    with app.serve(endpoints=cluster.endpoints) as client:
        handle = client.start(flow)
        assert has_begun.wait(TIMEOUT)
        handle.cancel()
        until(lambda: cleanups and handle.status().status == "waiting")
        handle.send("end")
        until(lambda: handle.status().status == "cancelled")
        assert not handle.status().orphaned_steps
    assert len(cleanups) > 1 and all(cleanups)


def test_a_step_that_may_have_kept_a_stop_unread_waits_for_its_result(cluster, frames, monkeypatch):
    monkeypatch.setattr(ahead, "_MAX_UNREAD_STOP_SECONDS", UNREAD_STOP_SECONDS)
    live = {}

    @rekindle.step(readonly=True)
    async def block_the_loop():
        time.sleep(0.01)

    run_twice(cluster, lambda _ctx: block_the_loop(), lambda: live.update(frames))
    assert live.get("result") == 1
