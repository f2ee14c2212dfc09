"""An evicted session with a long journal continues in its worker without a replay, unless it has changed meanwhile."""

import asyncio
import itertools

import pytest

import rekindle
from tools.cluster import TIMEOUT, until

LONG = "x" * 20_000
names = (f"parked-{number}" for number in itertools.count())


class Chat:
    def __init__(self, *, checkpoints=False, idle_timeout=None, **options):
        self.app, self.runs, self.ends, self.answers = rekindle.App(next(names), **options), [], [], []

        @rekindle.step(readonly=True)
        def answer(text):
            self.answers.append(text)
            return text.upper()

        @self.app.workflow
        async def chat(ctx):
            self.runs.append(ctx.session)
            history = ctx.restored or []
            try:
                while True:
                    if checkpoints:
                        await ctx.checkpoint(history)
                    if (text := await ctx.signal("say", str, timeout=idle_timeout)) == "bye":
                        return history
                    if text == "nap":
                        await asyncio.sleep(1.5)
                    history.append(await answer(text))
                    await ctx.publish(len(history))
            finally:
                self.ends.append(ctx.session)

        self.flow = chat


def say(handle, *texts):
    """Each turn ends with an eviction."""
    for text in texts:
        turn = (handle.query() or 0) + 1
        handle.send("say", text)
        until(lambda turn=turn: handle.query() == turn and handle.status().status == "waiting")


def finish(handle):
    handle.send("say", "bye")
    return handle.result(TIMEOUT)


@pytest.mark.parametrize("options", [{}, {"checkpoints": True}, {"idle_timeout": "1h"}], ids=str)
def test_a_long_chat_continues_without_a_replay(cluster, options):
    chat = Chat(**options)
    with chat.app.serve(endpoints=cluster.endpoints) as client:
        handle = client.start(chat.flow, signal=("say", LONG))
        until(lambda: handle.status().status == "waiting")
        say(handle, "two")
        assert finish(handle) == [LONG.upper(), "TWO"]
    assert len(chat.runs) == 1


def test_a_timer_that_fires_after_the_eviction_continues_the_chat(cluster):
    chat = Chat()
    with chat.app.serve(endpoints=cluster.endpoints) as client:
        handle = client.start(chat.flow, signal=("say", LONG))
        handle.send("say", "nap")
        assert finish(handle) == [LONG.upper(), "NAP"]
    assert chat.answers == [LONG, "nap"]


@pytest.mark.parametrize(("text", "options"), [("short", {}), (LONG, {"evict_after": 0.05})], ids=["short", "chosen time"])
def test_other_sessions_leave_their_worker(cluster, text, options):
    chat = Chat(**options)
    with chat.app.serve(endpoints=cluster.endpoints) as client:
        handle = client.start(chat.flow, signal=("say", text))
        until(lambda: handle.status().status == "waiting" and handle.query() == 1)
        assert chat.ends == chat.runs
        assert finish(handle) == [text.upper()]


def test_a_repair_replaces_what_the_parked_role_remembers(cluster):
    chat = Chat()
    with chat.app.serve(endpoints=cluster.endpoints) as client:
        handle = client.start(chat.flow, signal=("say", LONG))
        until(lambda: handle.status().status == "waiting" and handle.query() == 1)
        handle.repair(step="answer", result="mended")
        assert finish(handle) == ["mended"]


def test_a_cancellation_reaches_the_parked_role(cluster):
    chat = Chat()
    with chat.app.serve(endpoints=cluster.endpoints) as client:
        handle = client.start(chat.flow, signal=("say", LONG))
        until(lambda: handle.status().status == "waiting" and handle.query() == 1)
        handle.cancel()
        until(lambda: handle.status().status == "cancelled")
    assert (chat.runs, chat.ends) == ([handle.id], [handle.id])


def test_a_termination_ends_the_parked_role(cluster):
    chat = Chat()
    with chat.app.serve(endpoints=cluster.endpoints) as client:
        handle = client.start(chat.flow, signal=("say", LONG))
        until(lambda: handle.status().status == "waiting" and handle.query() == 1)
        handle.terminate()
        until(lambda: chat.ends == [handle.id])


def test_an_erasure_ends_all_parked_roles(cluster):
    """The erased session may have finished on another agent than the one that has kept its instance."""
    chat = Chat()
    with chat.app.serve(endpoints=cluster.endpoints) as client:
        finished = client.start(chat.flow, signal=("say", "bye"), labels={"chat": chat.app.name})
        finished.result(TIMEOUT)
        handle = client.start(chat.flow, signal=("say", LONG))
        until(lambda: handle.status().status == "waiting" and handle.query() == 1)
        client.erase(labels={"chat": chat.app.name})
        until(lambda: handle.id in chat.ends)
        assert finish(handle) == [LONG.upper()]


def test_a_worker_stops_without_disturbing_its_parked_sessions(cluster):
    chat = Chat()
    with chat.app.serve(endpoints=cluster.endpoints) as client:
        handle = client.start(chat.flow, signal=("say", LONG))
        until(lambda: handle.status().status == "waiting" and handle.query() == 1)
    until(lambda: chat.ends)
    with chat.app.serve(endpoints=cluster.endpoints) as client:
        handle = client.session(handle.id)
        assert handle.status().status == "waiting"
        assert finish(handle) == [LONG.upper()]
        assert not handle.status().recoveries
    assert (len(chat.runs), chat.answers) == (2, [LONG])
