"""The behaviour of `Context`, on the real runtime under the simulated agent."""

import asyncio
import itertools
import sys
import threading
from datetime import timedelta
from urllib.error import HTTPError

import pytest

import rekindle
from rekindle.testing import Signal, run, simulate

UNDONE = []


class Flaky(Exception):
    pass


def undo(result):
    UNDONE.append(result)


@pytest.fixture(autouse=True)
def nothing_undone():
    UNDONE.clear()


def test_retries_share_an_idempotency_key_and_back_off(solo):
    keys = []

    def flaky():
        keys.append(rekindle.idempotency_key())
        if len(keys) < 4:
            raise Flaky
        return keys[0]

    async def role(ctx):
        first = await ctx.step("s", flaky, idempotent=True, retry=rekindle.Retry(on=Flaky, initial="1m", max=150))
        return first, await ctx.step("s", rekindle.idempotency_key)

    report = simulate(solo(role), crash="everywhere")
    assert set(keys) == {report.result[0]} != {report.result[1]}
    assert report.elapsed == timedelta(seconds=60 + 120 + 150)


@pytest.mark.parametrize(("error", "attempts"), [(Flaky(1, 2), 3), (KeyError("k"), 1), (rekindle.TerminalError(), 1)])
def test_the_last_exception_reaches_the_role(solo, error, attempts):
    calls = []

    async def fail():
        calls.append(1)
        raise error

    async def role(ctx):
        with pytest.raises(type(error)) as caught:
            await ctx.step("s", fail, retry=rekindle.Retry(on=(Flaky, rekindle.TerminalError), attempts=3))
        return caught.value.args

    assert run(solo(role), crash="everywhere") == list(error.args)
    assert len(calls) == attempts


def test_an_unrecordable_exception_is_retried_by_its_own_type(solo):
    calls = itertools.count(1)

    def fail():
        raise Flaky(threading.Lock(), next(calls))

    async def role(ctx):
        with pytest.raises(rekindle.StepError, match=r"Flaky.*2\)"):
            await ctx.step("s", fail, retry=rekindle.Retry(on=Flaky, attempts=2))

    run(solo(role), crash="everywhere")


def test_a_step_times_out(solo):
    release = threading.Event()

    async def role(ctx):
        for function in (asyncio.Event().wait, release.wait):
            with pytest.raises(asyncio.TimeoutError):
                await ctx.step("s", function, timeout=0.01)

    try:
        run(solo(role), crash="everywhere")
    finally:
        release.set()


def test_an_interrupted_step_asks_its_unknown_function(solo):
    calls = []

    async def role(ctx):
        return await ctx.step("s", lambda n: calls.append("run") or n, 7, unknown=lambda n: calls.append("ask") or n)

    assert run(solo(role), crash="everywhere") == 7
    assert calls == ["run", "ask"]


def test_an_interrupted_step_without_recovery_raises(solo):
    async def role(ctx):
        await ctx.step("mail", int)

    run(solo(role), crash="everywhere")
    with pytest.raises(rekindle.SessionPaused, match="OutcomeUnknown.*`mail`"):
        run(solo(role), crash="everywhere", strict=True)


def test_synchronous_steps_run_concurrently(solo):
    barrier = threading.Barrier(100)

    async def role(ctx):
        return sorted(await asyncio.gather(*(ctx.step("s", barrier.wait, timeout=60) for _ in range(100))))

    assert run(solo(role)) == list(range(100))


def test_a_race_between_steps_resolves_the_same_way_on_replay(solo):
    async def role(ctx):
        finished = []

        async def branch(number):
            await ctx.step("s", asyncio.sleep, 0.01 * (3 - number))
            await asyncio.gather(*(asyncio.sleep(0) for _ in range(number)))
            finished.append(number)
            await ctx.output(await ctx.step("t", list, finished[:]))

        await asyncio.gather(*map(branch, range(3)))
        return finished

    assert sorted(run(solo(role), crash="everywhere")) == [0, 1, 2]


@pytest.mark.parametrize(("value", "message"), [(object(), "builtins.object"), (bytes(257 << 20), "256 MiB")], ids=range(2))
def test_a_result_that_cannot_be_saved_names_the_cause(solo, value, message):
    async def role(ctx):
        with pytest.raises(rekindle.PayloadError, match=f"step `s`.*{message}"):
            await ctx.step("s", lambda: value, retry=5)
        return value

    with pytest.raises(rekindle.SessionFailed, match=f"result of role `a`.*{message}"):
        run(solo(role))


def test_a_step_may_not_call_the_agent(solo):
    async def role(ctx):
        with pytest.raises(rekindle.UsageError, match="inside a step"):
            await ctx.step("s", ctx.sleep, 1)
        with pytest.raises(rekindle.UsageError):
            rekindle.idempotency_key()
        await ctx.step("s", ctx.stream_sync, "token")

    assert simulate(solo(role)).streams == {"a": ["token"]}


def test_a_cancelled_step_finishes_and_is_compensated(solo):
    async def role(ctx):
        started, finish = asyncio.Event(), asyncio.Event()

        async def effect():
            started.set()
            await finish.wait()
            return "booked"

        task = asyncio.create_task(ctx.step("s", effect, compensate=undo))
        await started.wait()
        task.cancel()
        finish.set()
        raise rekindle.TerminalError("no")

    with pytest.raises(rekindle.SessionFailed):
        run(solo(role))
    assert UNDONE == ["booked"]


def test_cleanup_runs_before_compensations_of_any_arity(solo):
    async def role(ctx):
        await ctx.step("s", str.upper, "a", compensate=undo)
        await ctx.step("s", str.upper, "b", compensate=lambda: undo("nothing"))
        await ctx.step("s", str.upper, "c", compensate=lambda result, argument: undo(result + argument))
        try:
            await asyncio.gather(ctx.sleep("1d"), ctx.sleep("2d"))
        except asyncio.CancelledError:
            await ctx.step("cleanup", undo, "cleanup")
            await ctx.sleep("1h")
            raise

    with pytest.raises(rekindle.SessionCancelled):
        run(solo(role), cancel_after="1m")
    assert UNDONE == ["cleanup", "Cc", "nothing", "A"]


@pytest.mark.parametrize("concurrent", [False, True])
def test_a_rollback_is_not_a_cancellation(solo, concurrent, caplog):
    async def wait(ctx):
        try:
            await ctx.sleep(1)
        except asyncio.CancelledError:
            undo("cancelled")
            raise

    async def role(ctx):
        await ctx.output("waiting")
        await (asyncio.gather(wait(ctx), wait(ctx)) if concurrent else wait(ctx))

    run(solo(role), crash="everywhere")
    assert UNDONE == [] and caplog.records == []


def test_cancellation_reaches_background_tasks_and_lets_them_clean_up(solo):
    async def background(ctx):
        try:
            await ctx.sleep("1d")
        except asyncio.CancelledError:
            for name in ("one", "two"):
                await ctx.step("cleanup", undo, name)

    async def role(ctx):
        await asyncio.wait([asyncio.create_task(background(ctx))])

    with pytest.raises(rekindle.SessionCancelled):
        run(solo(role), cancel_after=1, crash="everywhere")
    assert UNDONE == ["one", "two"]


def test_a_failing_compensation_is_tried_again_after_a_restart(solo):
    def stubborn(result):
        undo(result)
        if len(UNDONE) < 5:
            raise Flaky

    async def role(ctx):
        await ctx.step("s", int, compensate=stubborn)
        raise rekindle.TerminalError("no")

    with pytest.raises(rekindle.SessionFailed):
        run(solo(role))
    assert len(UNDONE) == 5


@pytest.mark.skipif(sys.version_info < (3, 11), reason="needs task groups")
def test_a_terminal_error_in_a_task_group_fails_the_session(solo):
    async def fail():
        raise rekindle.TerminalError("inner")

    async def role(ctx):
        async with asyncio.TaskGroup() as group:
            group.create_task(ctx.sleep("1d"))
            group.create_task(fail())

    with pytest.raises(rekindle.SessionFailed, match="inner"):
        run(solo(role), crash="everywhere")


def test_an_exception_restarts_the_role_without_repeating_steps(solo):
    calls = []
    count = rekindle.step(name="s", varies=["calls"])(lambda: calls.append(1))

    async def role(ctx):
        await count()
        if ctx.incarnation < 3:
            raise Flaky
        return ctx.incarnation

    assert run(solo(role), replay=False) == 3
    assert calls == [1]


def test_a_cancelled_or_timed_out_receive_loses_no_message(make_app):
    app = make_app("one(int) from b to a; two(int) from b to a;")
    app.external("b")

    @app.role("a")
    async def a(ctx):
        with pytest.raises(TimeoutError):
            await ctx.receive("b", timeout="1h")
        task = asyncio.create_task(ctx.receive("b"))
        await ctx.sleep("1h")
        task.cancel()
        await ctx.sleep("2h")
        return [(await ctx.receive()).payload, (await ctx.receive("b", timeout="1d")).payload]

    signals = [Signal("b", "one", 1, after="3h"), Signal("b", "two", 2, after="5h")]
    assert run(app, crash="everywhere", signals=signals) == [1, 2]


def test_a_payload_is_decoded_by_its_label(make_app):
    app = make_app("one(int) from b to a; two(str) from b to a;")
    app.external("b")

    @app.role("a")
    async def a(ctx):
        first, second = await ctx.receive("b", {"one": float}), await ctx.receive("b", int)
        with pytest.raises(rekindle.PayloadError, match="`two` from `b`"):
            _ = second.payload
        return repr(first.payload)

    assert run(app, signals={"b": [("one", 1), ("two", "x")]}) == "1.0"


@pytest.mark.parametrize("shape", ["head", "head after a step", "tail"])
def test_keys_and_random_values_do_not_depend_on_checkpoints(solo, shape):
    restores = []

    async def role(ctx):
        restores.append(len(ctx.restored or ()))
        random = ctx.random
        early = (ctx.uuid(), random.random()) if shape == "head" else None
        if shape == "head after a step" and ctx.restored is None:
            await ctx.step("s", int)
        seen = ctx.restored or []
        while len(seen) < 4:
            if shape != "tail":
                await ctx.checkpoint(seen)
            seen.append((ctx.uuid(), random.random(), await ctx.step("s", rekindle.idempotency_key, idempotent=True)))
            await ctx.sleep(1)
            await ctx.output([early, seen[-1], ctx.now()])
            if shape == "tail":
                await ctx.checkpoint(seen)
        return seen

    result = run(solo(role), crash="everywhere")
    assert len({value for row in result for value in row}) == 12
    assert set(restores) >= {1, 2, 3}


def test_a_checkpoint_keeps_compensations_and_a_directory(solo):
    async def role(ctx):
        counter = [0]

        def save(directory):
            (directory / "n").write_text(str(counter[0]))

        def load(directory):
            counter[0] = int((directory / "n").read_text())

        while True:
            await ctx.checkpoint((save, load))
            if counter[0] == 3:
                raise rekindle.TerminalError("enough")
            counter[0] = await ctx.step("s", int, counter[0] + 1, compensate=undo)
            await ctx.output(counter[0])

    with pytest.raises(rekindle.SessionFailed):
        run(solo(role), crash="everywhere")
    assert UNDONE[:3] == [3, 2, 1]


def test_an_input_that_does_not_decode_fails_the_session_once(make_app):
    app = make_app()
    app.external("b")

    @app.role("a")
    async def a(ctx, numbers: list[int]):
        raise AssertionError

    with pytest.raises(rekindle.SessionFailed, match=r"input of role `a`.*`\[1\]`: expected int"):
        run(app, [1, "x"])


def test_as_completed_gives_each_step_its_own_result_on_replay(solo):
    async def role(ctx):
        async def square(number):
            return number, await ctx.step("s", pow, number, 2, idempotent=True)

        return [await next_one for next_one in asyncio.as_completed([square(number) for number in range(8)])]

    assert sorted(run(solo(role), crash="everywhere")) == [[number, number**2] for number in range(8)]


def test_a_set_of_tasks_has_the_same_order_on_replay(solo):
    async def role(ctx):
        finished = ctx.restored or []
        while len(finished) < 16:
            await ctx.checkpoint(finished)
            tasks = [asyncio.create_task(ctx.step("s", abs, number, idempotent=True)) for number in range(8)]
            done, _ = await asyncio.wait(tasks)
            finished += [task.result() for task in done]
        return finished

    assert sorted(run(solo(role), crash="everywhere")) == sorted([*range(8)] * 2)


class Unprintable(Exception):
    def __getattr__(self, name):
        raise KeyError(name)


@pytest.mark.parametrize("error", [HTTPError("http://localhost", 503, "Busy", {}, None), Unprintable()], ids=["http", "custom"])
def test_an_exception_that_breaks_its_traceback_still_fails_the_role(solo, error):
    def fail():
        raise error

    async def role(ctx):
        await ctx.step("s", fail)

    with pytest.raises(rekindle.SessionPaused, match=type(error).__name__):
        run(solo(role, max_restarts=1))


def test_sleeping_until_a_naive_time_asks_for_a_zone(solo):
    async def role(ctx):
        with pytest.raises(rekindle.UsageError, match="needs a time zone"):
            await ctx.sleep(ctx.now().replace(tzinfo=None))

    run(solo(role))
