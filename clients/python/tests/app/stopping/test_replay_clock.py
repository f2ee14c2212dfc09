"""A replay skips the waits of asyncio. Its role can measure them, and the real clock still applies."""

import asyncio
import contextvars
import copy
import dataclasses
import json
import marshal
import statistics
import threading
import time
from collections import OrderedDict, namedtuple
from datetime import timedelta
from types import SimpleNamespace

import pytest

from rekindle import codecs
from rekindle.codecs import exact
from rekindle.worker.replay.clock import Reading, ReplayClock
from tools.cluster import TIMEOUT, until

HOUR = 3600


def replayed(provider, body, logs=None):
    """Returns what `body` gives in a replay, for which the first run's short waits take an hour. The session's warnings go to `logs`.

    If that is a function, the role calls it after the replay.
    """
    seen = []

    @provider.app.workflow
    async def flow(ctx):
        seen.append(await body(HOUR if seen else 0.05))
        await ctx.signal("end")
        if callable(seen[-1]):
            seen[-1] = seen[-1]()

    with provider.serve() as client:
        handle = client.start(flow)
        until(lambda: handle.status().status == "waiting")
        handle.send("end")
        assert provider.end(handle) == ("completed", [])
        if logs is not None:
            logs += [line.text for line in handle.logs() if line.level == "warning"]
    assert len(seen) == 2
    return seen[1]


def test_a_replay_measures_its_sleep_and_shares_no_time_from_the_future(make_provider):
    async def body(seconds):
        loop = asyncio.get_running_loop()
        began = loop.time()
        deadline = began + seconds
        await asyncio.sleep(seconds)
        now, margin = loop.time(), deadline - 1
        return lambda: (loop.time() - began, now >= deadline, loop.time() > margin, began, now)

    elapsed, *facts, began, now = replayed(make_provider(evict_after=0.01), body)
    assert (elapsed >= HOUR, facts) == (True, [True, True])
    # A rate limiter would hand these to another session.
    assert time.monotonic() - HOUR / 2 < began <= now <= time.monotonic()


@pytest.mark.parametrize("convert", [int, round, lambda now: float(now), lambda now: now * 1000 / 1000], ids=["int", "round", "float", "scaled"])
def test_a_replay_measures_its_sleep_with_converted_readings(make_provider, convert):
    async def body(seconds):
        loop = asyncio.get_running_loop()
        began = convert(loop.time())
        await asyncio.sleep(seconds)
        elapsed = convert(loop.time()) - began
        timer = loop.call_later(HOUR, int)
        timer.cancel()
        return elapsed, timer.when() - time.monotonic()

    elapsed, delay = replayed(make_provider(evict_after=0.01), body)
    assert elapsed >= HOUR - 1
    assert HOUR / 2 < delay <= HOUR + 1


@pytest.mark.parametrize(
    "has_time",
    [
        lambda now, began, budget: now < began + budget,
        lambda now, began, budget: now - began < budget,
        lambda now, began, budget: began + budget - now > 0,
    ],
    ids=["deadline", "elapsed", "left"],
)
def test_a_budget_from_the_real_clock_ends_in_a_replay_and_the_session_warns(make_provider, has_time):
    async def body(seconds):
        loop, began = asyncio.get_running_loop(), time.monotonic()
        before = has_time(loop.time(), began, HOUR / 2)
        await asyncio.sleep(seconds)
        return before, has_time(loop.time(), began, HOUR / 2), loop.time()

    logs = []
    before, after, shared = replayed(make_provider(evict_after=0.01), body, logs)
    assert (before, after, shared <= time.monotonic()) == (True, False, True)
    assert ["ahead of `time.monotonic()`" in text for text in logs] == [True]


def test_a_single_look_at_a_deadline_from_the_real_clock_finds_it_passed_and_the_session_warns(make_provider):
    async def body(seconds):
        end = time.monotonic() + HOUR / 2
        await asyncio.sleep(seconds)
        return asyncio.get_running_loop().time() > end

    logs = []
    assert replayed(make_provider(evict_after=0.01), body, logs)
    assert ["ahead of `time.monotonic()`" in text for text in logs] == [True]


@pytest.mark.parametrize(
    "copy_of",
    [lambda now: timedelta(seconds=now).total_seconds(), lambda now: float(f"{now:.6f}"), lambda now: statistics.mean([now])],
    ids=["timedelta", "text", "mean"],
)
def test_a_replay_measures_its_sleep_with_readings_that_a_library_has_copied(make_provider, copy_of):
    async def body(seconds):
        loop = asyncio.get_running_loop()
        began = copy_of(loop.time())
        await asyncio.sleep(seconds)
        return copy_of(loop.time()) - began

    assert replayed(make_provider(evict_after=0.01), body) >= HOUR - 1


def deadline_in_a_model(now):
    class Budget(pytest.importorskip("pydantic").BaseModel):
        deadline: float

    budget = Budget(deadline=now() + HOUR / 2)
    return lambda: now() > budget.deadline


def kept_start_in_a_model(now):
    class Timing(pytest.importorskip("pydantic").BaseModel):
        began: float

    began = now()
    timing = Timing(began=began)
    return lambda: now() > timing.began + HOUR / 2 and now() > began


def used_start_in_json(now):
    began = now()
    text, _ = json.dumps(began), now() - began
    return lambda: now() > json.loads(text) + HOUR / 2


def kept_start_in_later_json(now):
    began = now()

    def is_late():
        first, last = json.loads(json.dumps([began, now()]))
        return last - first > HOUR / 2

    return is_late


def start_in_a_timedelta(now):
    began = timedelta(seconds=now())
    return lambda: timedelta(seconds=now()) - began > timedelta(seconds=HOUR / 2)


def start_in_a_sum(now):
    total = 0 - now()
    return lambda: total + now() > HOUR / 2


def deadline_with_a_margin(now, margin=5):
    deadline = now() + HOUR / 2 - margin
    return lambda: now() + 60 > deadline


def deadline_with_a_fractional_margin(now):
    return deadline_with_a_margin(now, 0.5)


@pytest.mark.parametrize(
    "begin",
    [
        deadline_in_a_model, kept_start_in_a_model, used_start_in_json, kept_start_in_later_json, start_in_a_timedelta, start_in_a_sum,
        deadline_with_a_margin, deadline_with_a_fractional_margin,
    ],
)
def test_a_copy_of_a_reading_measures_a_replayed_sleep_after_the_replay(make_provider, begin):
    async def body(seconds):
        is_late = begin(asyncio.get_running_loop().time)
        await asyncio.sleep(seconds)
        return is_late

    assert replayed(make_provider(evict_after=0.01), body)


def test_the_clock_does_not_run_backwards_from_a_copy_of_a_reading(make_provider):
    async def body(seconds):
        now = asyncio.get_running_loop().time
        await asyncio.sleep(seconds)
        began = timedelta(seconds=now())
        return lambda: timedelta(seconds=now()) >= began

    assert replayed(make_provider(evict_after=0.01), body)


def test_the_timers_of_asyncio_leave_the_clock_real(make_provider):
    async def body(seconds):
        loop = asyncio.get_running_loop()
        loop.call_later(HOUR, int).cancel()
        await asyncio.wait_for(asyncio.sleep(seconds), 2 * HOUR)
        await asyncio.wait([loop.create_future()], timeout=0.01)
        for timeout in (0, 0.01):
            with pytest.raises(asyncio.TimeoutError):
                await asyncio.wait_for(asyncio.Event().wait(), timeout)
        return lambda: loop.time() <= time.monotonic()

    logs = []
    assert (replayed(make_provider(evict_after=0.01), body, logs), logs) == (True, [])


class Job:
    def __init__(self, began):
        self.began = began

    def kind(self):
        return type(self.began).__name__


@pytest.mark.parametrize("has_margin", [False, True])
def test_a_step_gets_readings_as_plain_numbers(make_provider, has_margin):
    provider = make_provider(evict_after=0.01)

    def store(at, record, job, *, again):
        return [type(it).__name__ for it in (at, record["times"][0], record["pair"][0], job.began, again)]

    @provider.app.workflow
    async def flow(ctx):
        now = asyncio.get_running_loop().time
        await asyncio.sleep(0.05)
        at, captured, margin = now(), now(), has_margin and now() - 0.5
        await ctx.signal("end")
        kinds = await ctx.step("store", store, at, {"times": [at], "pair": (at, 1)}, Job(at), again=at)
        kinds += [await ctx.step("receiver", Job(at).kind), await ctx.step("closure", lambda: type(captured).__name__)]
        return kinds, margin <= captured <= now()

    with provider.serve() as client:
        handle = client.start(flow)
        until(lambda: handle.status().status == "waiting")
        handle.send("end")
        assert handle.result(TIMEOUT) == [["float"] * 7, True]


def test_copies_of_readings_keep_their_order_after_a_step_has_got_one(make_provider):
    provider, runs = make_provider(evict_after=0.01), []

    @provider.app.workflow
    async def flow(ctx):
        now = asyncio.get_running_loop().time
        runs.append(None)
        await asyncio.sleep(HOUR if runs[1:] else 0.05)
        began = now()
        await ctx.signal("end")
        deadline = await ctx.step("echo", lambda deadline: deadline, now() + HOUR / 2)
        first, last = json.loads(json.dumps([began, now()]))
        return first <= last < deadline

    with provider.serve() as client:
        handle = client.start(flow)
        until(lambda: handle.status().status == "waiting")
        handle.send("end")
        assert handle.result(TIMEOUT) is True


def test_a_step_gets_a_real_deadline_from_a_role_that_has_only_slept(make_provider):
    provider, runs = make_provider(evict_after=0.01), []

    @provider.app.workflow
    async def flow(ctx):
        runs.append(None)
        await asyncio.sleep(HOUR if runs[1:] else 0.05)
        await ctx.signal("end")
        return await ctx.step("left", lambda deadline: deadline - time.monotonic(), asyncio.get_running_loop().time() + 60)

    with provider.serve() as client:
        handle = client.start(flow)
        until(lambda: handle.status().status == "waiting")
        handle.send("end")
        assert handle.result(TIMEOUT) <= 60


@pytest.mark.parametrize("first", ["reading", "reading and a copy", "copy"])
def test_a_step_measures_a_replayed_sleep_with_the_readings_of_its_role(make_provider, first):
    provider, runs = make_provider(evict_after=0.01), []

    @provider.app.workflow
    async def flow(ctx):
        now = asyncio.get_running_loop().time
        began = float(now()) if first == "copy" else now()
        runs.append(int(began) if first == "reading and a copy" else None)
        await asyncio.sleep(HOUR if runs[1:] else 0.05)
        ended = now()
        await ctx.signal("end")
        span = SimpleNamespace(began=began, ended=ended)
        return [
            await ctx.step("arguments", lambda began, ended: ended - began > HOUR / 2, began, ended),
            await ctx.step("echo", lambda value: value, ended) == ended,
            await ctx.step("closure", lambda: ended > began + HOUR / 2),
            await ctx.step("object", lambda span: span.ended - span.began > HOUR / 2, span),
        ]

    with provider.serve() as client:
        handle = client.start(flow)
        until(lambda: handle.status().status == "waiting")
        handle.send("end")
        assert handle.result(TIMEOUT) == [True] * 4


@dataclasses.dataclass
class Span:
    began: float
    ended: float


@dataclasses.dataclass(slots=True, frozen=True)
class SlottedSpan:
    began: float
    ended: float


NamedSpan = namedtuple("NamedSpan", "began ended")


@pytest.mark.parametrize("is_shared", [False, True])
def test_readings_from_both_sides_of_a_replay_keep_their_order_when_they_are_encoded(make_provider, is_shared):
    provider, runs = make_provider(evict_after=0.01), []

    @provider.app.workflow
    async def flow(ctx):
        now = asyncio.get_running_loop().time
        runs.append(None)
        await asyncio.sleep(HOUR if runs[1:] else 0.05)
        began = now()
        await ctx.signal("end")
        if is_shared:
            # Use outside the role moves its clock back, so the earlier reading has to be shifted.
            contextvars.Context().run(lambda: now() - began)
        dumped = await ctx.step("dump", lambda span: json.dumps(vars(span)), Span(began, now()))
        await ctx.output({"began": began, "ended": now()})
        await ctx.output(SlottedSpan(began, now()))
        await ctx.output(OrderedDict(began=began, ended=now()))
        await ctx.output(NamedSpan(began, now()))
        await ctx.publish({"began": began, "ended": now()})
        await (await ctx.request("span")).reply({"began": began, "ended": now()})
        return {"began": began, "ended": now(), "dumped": dumped}

    with provider.serve() as client:
        handle = client.start(flow)
        until(lambda: handle.status().status == "waiting")
        handle.send("end")
        spans = [handle.request("span"), handle.query()]
        result = handle.result(TIMEOUT, or_paused=True)
        spans += [result, json.loads(result["dumped"]), *handle.outputs()]
    pairs = [(span["began"], span["ended"]) if isinstance(span, dict) else span for span in spans]
    assert [began <= ended for began, ended in pairs] == [True] * 8


def test_code_outside_the_session_measures_a_replayed_sleep_between_two_readings(make_provider):
    async def body(seconds):
        now = asyncio.get_running_loop().time
        began = now()
        await asyncio.sleep(seconds)
        return began, now()

    began, ended = replayed(make_provider(evict_after=0.01), body)
    assert ended - began > HOUR / 2


def test_a_role_whose_serialiser_refuses_a_reading_gets_plain_numbers_after_its_crash(make_provider):
    async def body(seconds):
        loop = asyncio.get_running_loop()
        began = marshal.loads(marshal.dumps(loop.time()))
        await asyncio.sleep(seconds)
        return marshal.loads(marshal.dumps(loop.time())) - began

    logs = []
    assert replayed(make_provider(evict_after=0.01), body, logs) >= HOUR - 1
    assert sum("ahead of `time.monotonic()`" in text for text in logs) == 1


def test_other_sessions_get_no_lead_from_a_reading_between_two_replayed_sleeps(make_provider):
    async def body(seconds):
        await asyncio.sleep(seconds)
        next_slot = asyncio.get_running_loop().time() + 1
        await asyncio.sleep(seconds)
        return next_slot

    logs = []
    assert replayed(make_provider(evict_after=0.01), body, logs) - time.monotonic() <= 1
    assert logs == []


@pytest.mark.skipif(not hasattr(asyncio, "timeout_at"), reason="Python 3.10 lacks it")
@pytest.mark.parametrize("clock", ["real", "loop", "loop with a margin"])
def test_a_timeout_between_two_replayed_sleeps_has_its_full_time(make_provider, clock):
    async def body(seconds):
        loop = asyncio.get_running_loop()
        await asyncio.sleep(seconds)
        deadline = (time.monotonic() if clock == "real" else loop.time()) + HOUR / 2
        async with asyncio.timeout_at(deadline - 1 if "margin" in clock else deadline) as limit:
            left = limit._timeout_handler.when() - time.monotonic()
        await asyncio.sleep(seconds)
        return lambda: (left, loop.time() <= time.monotonic())

    left, is_real = replayed(make_provider(evict_after=0.01), body)
    assert (HOUR / 4 < left <= HOUR / 2, is_real) == (True, True)


def test_a_token_bucket_does_not_move_the_clock_and_later_readings_are_plain(make_provider):
    async def body(seconds):
        loop = asyncio.get_running_loop()
        tokens = (loop.time() - refilled_at) * 10
        await asyncio.sleep(seconds)
        return lambda: (tokens > 0, loop.time() <= time.monotonic(), type(loop.time()))

    refilled_at = time.monotonic()
    assert replayed(make_provider(evict_after=0.01), body) == (True, True, float)


def test_a_role_that_shares_a_limiter_returns_to_the_real_clock(make_provider):
    async def body(seconds):
        now = asyncio.get_running_loop().time
        last = now()
        await asyncio.sleep(seconds)

        def use_beside_another_session():
            idle = contextvars.Context().run(lambda: now() - last)
            return idle >= 0, now() - last > HOUR / 2, now() <= time.monotonic(), type(now())

        return use_beside_another_session

    assert replayed(make_provider(evict_after=0.01), body) == (True, True, True, float)


@pytest.mark.parametrize("deadline", ["real", "kept copy", "copy"])
def test_a_role_that_measures_a_replayed_sleep_sets_a_timer_with_a_plain_deadline(make_provider, deadline):
    async def body(seconds):
        loop = asyncio.get_running_loop()
        began = loop.time()
        await asyncio.sleep(seconds)

        def set_timer():
            when = (time.monotonic() if deadline == "real" else loop.time()) + HOUR / 2
            plain = json.loads(json.dumps(when))
            if deadline == "copy":
                del when
            timer = loop.call_at(plain, int)
            timer.cancel()
            return loop.time() - began, timer.when() - time.monotonic()

        return set_timer

    elapsed, delay = replayed(make_provider(evict_after=0.01), body)
    assert elapsed >= HOUR and HOUR / 4 < delay <= HOUR / 2


def test_a_timer_for_the_real_clock_is_not_due_after_a_skipped_sleep(make_provider):
    async def body(seconds):
        loop = asyncio.get_running_loop()
        await asyncio.sleep(seconds)
        timer = loop.call_at(time.monotonic() + HOUR / 2, int)
        timer.cancel()
        return timer.when() - time.monotonic()

    assert replayed(make_provider(evict_after=0.01), body) > HOUR / 4


def test_a_deadline_that_anyio_has_copied_expires_in_a_replay(make_provider):
    anyio = pytest.importorskip("anyio")

    async def body(seconds):
        with anyio.CancelScope() as scope:
            scope.deadline = anyio.current_time() + (seconds if seconds == HOUR else 1)
            await asyncio.Event().wait()
        return scope.cancel_called

    assert replayed(make_provider(evict_after=0.01), body)


@pytest.mark.parametrize("has_loaded", [True, False])
def test_a_replayed_poll_finds_a_thread_as_the_first_run_did(make_provider, has_loaded):
    async def body(seconds):
        gate = threading.Event()
        loading = asyncio.ensure_future(asyncio.to_thread(gate.wait, TIMEOUT))
        await asyncio.sleep(0.01)
        if has_loaded and seconds == HOUR:
            threading.Timer(0.2, gate.set).start()
        elif has_loaded:
            gate.set()
            await asyncio.wait([loading])
        await asyncio.sleep(0.01)
        is_done = loading.done()
        gate.set()
        await loading
        return is_done

    assert replayed(make_provider(evict_after=0.01), body) == has_loaded


def test_a_reading_is_stored_and_copied_as_a_number():
    reading = Reading(1.5, ReplayClock(lambda: None, print), 0)
    copies = [copy.deepcopy(reading), codecs.decode(*codecs.join(codecs.encode(reading))), exact.decode(*codecs.join(exact.encode(reading)))]
    assert [(type(it), it) for it in copies] == [(float, 1.5)] * 3
