"""A timer of asyncio cancels a call whose answer the agent has recorded. The replay must get as far as the first run.

These are the markers with which the SDK records such a timer where the agent records no firings.
"""

import asyncio
import contextlib
import contextvars
import uuid
from functools import partial

import pytest

import rekindle
from rekindle.worker.diagnostics.mistakes import WorkerLoop
from rekindle.worker.host import Host
from rekindle.worker.instance import Instance
from tools.cluster import TIMEOUT, until

ROUNDS, RACED = 14, 10
CALLS = {"step": lambda ctx: ctx.step("poll", int, idempotent=True), "sleep": lambda ctx: ctx.sleep(0)}


@pytest.fixture(autouse=True)
def without_firings(monkeypatch):
    receive = Host.receive

    def withhold(host, id, header, body):
        header.get("ledger", {}).pop("firings", None)
        receive(host, id, header, body)

    monkeypatch.setattr(Host, "receive", withhold)


class Race:
    """A loop of calls. In its first run, a timer fires just before or just after the role gets one of the answers."""

    def __init__(self, monkeypatch, call, moment, has_checkpoint=False):
        self.app = rekindle.App(f"race-{uuid.uuid4().hex}", commit="sync", evict_after=TIMEOUT)
        method = {"before": "receive", "after": "_deliver"}[moment]
        self.counts, self.replay_delay, armed, handle = [], 0.1, [], getattr(Instance, method)

        def fire_after(instance, kind, header, body):
            handle(instance, kind, header, body)
            if armed and kind in ("result", "fired"):
                armed.pop()()

        def capture(loop, when, callback, *args, context=None):
            """A timer for a negative time is fired by the frame, and then by the loop if it is set again."""
            if when < 0 and not self.is_armed:
                self.is_armed = True
                armed.append(partial(contextvars.copy_context().run, callback, *args))
                return call_at(loop, loop.time(), int)
            return call_at(loop, when, callback, *args, context=context)

        self.is_armed, call_at = False, WorkerLoop.call_at
        monkeypatch.setattr(Instance, method, fire_after)
        monkeypatch.setattr(WorkerLoop, "call_at", capture)

        @self.app.workflow(checkpoint_every=1)
        async def flow(ctx):
            if has_checkpoint:
                if ctx.restored is None:
                    await CALLS[call](ctx)
                await ctx.checkpoint(1)
            loop, count, timers = asyncio.get_running_loop(), 0, contextlib.ExitStack()
            with timers, contextlib.suppress(asyncio.CancelledError):
                while count < ROUNDS:
                    if count == (self.counts[0] if self.counts else RACED):
                        when = loop.time() + self.replay_delay if self.counts else -1e9
                        timers.callback(loop.call_at(when, asyncio.current_task().cancel).cancel)
                    await CALLS[call](ctx)
                    count += 1
            await ctx.step("report", abs, count)
            self.counts.append(count)
            await ctx.signal("end")

        self.flow = flow

    def replay(self, handle, runs):
        until(lambda: len(self.counts) == runs)
        handle.pause()
        until(lambda: handle.status().status == "paused")
        handle.send("end")
        handle.resume()
        handle.result(TIMEOUT, or_paused=True)


@pytest.mark.parametrize("has_checkpoint", [False, True])
@pytest.mark.parametrize("call", CALLS)
@pytest.mark.parametrize(("moment", "count"), [("before", RACED), ("after", RACED + 1)])
def test_a_replay_is_cancelled_at_the_same_call(cluster, monkeypatch, call, moment, count, has_checkpoint):
    race = Race(monkeypatch, call, moment, has_checkpoint)
    with race.app.serve(endpoints=cluster.endpoints) as client:
        race.replay(client.start(race.flow), 1)
    assert race.counts == [count, count]


def test_a_rewind_undoes_the_race(cluster, monkeypatch):
    race = Race(monkeypatch, "step", "before")
    race.replay_delay = 3600
    with race.app.serve(endpoints=cluster.endpoints) as client:
        handle = client.start(race.flow)
        until(lambda: race.counts)
        handle.rewind(step="0/step/poll/5", confirm=["poll", "report"])
        race.replay(handle, 2)
    assert race.counts == [RACED, ROUNDS, ROUNDS]
