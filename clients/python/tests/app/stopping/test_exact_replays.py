"""A replay takes the branch that the first run took, whatever a timer of asyncio or a cancellation did in it."""

import asyncio
import contextlib
import threading
import time
from asyncio import wait_for

import pytest
from helpers import old_levels

import rekindle
from rekindle import testing
from tools.cluster import TIMEOUT, Cluster, until

NEVER = 10 * TIMEOUT


def replay(provider, handle):
    """Lets the session be evicted at its wait for `end`, and finishes it."""
    until(lambda: handle.status().status == "waiting")
    handle.send("end")
    return provider.end(handle)


async def is_late(kind, task, seconds):
    try:
        if kind == "wait":
            await asyncio.wait([task], timeout=seconds)
        elif kind == "as_completed":
            await next(iter(asyncio.as_completed([task], timeout=seconds)))
        elif kind == "shield":
            await asyncio.wait_for(asyncio.shield(task), seconds)
        elif kind == "sleep":
            await asyncio.wait([task, asyncio.ensure_future(asyncio.sleep(seconds))], return_when="FIRST_COMPLETED")
        else:
            await asyncio.to_thread(int)
            await asyncio.wait([task], timeout=seconds)
    except asyncio.TimeoutError:
        return True
    return not task.done()


@pytest.mark.parametrize("edition", [1, 3])
def test_a_timer_that_cancels_nothing_fires_in_a_replay_without_waiting(make_provider, edition):
    provider, runs = make_provider(edition=edition, evict_after=0.01), []
    kinds = ("wait", "as_completed", "shield", "sleep", "thread")
    provider.hold(*kinds)

    @provider.app.workflow
    async def flow(ctx):
        seconds = NEVER if runs else 0.01
        runs.append(late := [])
        for kind in kinds:
            task = asyncio.ensure_future(provider.do(kind))
            late.append(await is_late(kind, task, seconds))
            provider.release(kind)
            await task
        await ctx.signal("end")

    with provider.serve() as client:
        assert replay(provider, client.start(flow)) == ("completed", [])
    assert runs == [[True] * len(kinds)] * 2


@pytest.mark.filterwarnings("ignore::rekindle.OrphanedStepsWarning")
def test_a_trial_a_fork_and_a_rewind_fire_the_timers_before_their_line(provider, cluster, tmp_path):
    provider.hold("slow")
    runs = []

    @provider.app.workflow
    async def flow(ctx):
        late = await is_late("wait", task := asyncio.ensure_future(provider.do("slow")), NEVER if runs else 0.01)
        runs.append(late)
        provider.release("slow")
        await task
        await ctx.step("decide", bool, late, idempotent=True)
        await ctx.signal("end")
        return late

    with provider.serve() as client:
        handle = client.start(flow)
        until(lambda: handle.status().questions)
        cluster.cli("session", "export", handle.id, "--to", tmp_path)
        fork = handle.fork(step="decide")
        handle.rewind(step="decide", confirm=["decide"])
        for session in (handle, fork):
            session.send("end")
            assert session.result(TIMEOUT, or_paused=True) is True
    assert testing.replay(provider.app, tmp_path).verdicts["same"] == 1
    assert len(runs) >= 4 and all(runs)


def test_timers_that_are_due_together_fire_together(make_provider):
    provider, runs = make_provider(evict_after=0.01), []

    @provider.app.workflow
    async def flow(ctx):
        loop, order = asyncio.get_running_loop(), []
        when = loop.time() + (NEVER if runs else 0.01)
        loop.call_at(when, loop.call_soon, order.append, "reaction")
        loop.call_at(when, order.append, "second")
        waiting = asyncio.ensure_future(ctx.signal("never"))
        loop.call_at(when, waiting.cancel)
        await asyncio.wait([waiting])
        runs.append(order)
        await ctx.signal("end")

    with provider.serve() as client:
        assert replay(provider, client.start(flow)) == ("completed", [])
    assert runs == [["second", "reaction"]] * 2


def test_a_replay_fires_the_recorded_timer_whatever_delays_it_measures(make_provider):
    provider, runs = make_provider(evict_after=0.01), []

    @provider.app.workflow
    async def flow(ctx):
        loop, fired = asyncio.get_running_loop(), asyncio.Queue()
        # A deadline gives another delay in each run.
        timers = [loop.call_later(delay, fired.put_nowait, at) for at, delay in enumerate((NEVER, 0.01) if runs else (0.01, NEVER))]
        runs.append(await fired.get())
        for timer in timers:
            timer.cancel()
        await ctx.signal("end")

    with provider.serve() as client:
        assert replay(provider, client.start(flow)) == ("completed", [])
    assert runs == [0, 0]


async def misses(kind, work, seconds):
    try:
        if kind == "wait_for":
            await wait_for(work(), seconds)
        else:
            async with asyncio.timeout_at(asyncio.get_running_loop().time() + seconds):
                await work()
    except asyncio.TimeoutError:
        return True
    return False


DEADLINES = ["wait_for", pytest.param("timeout_at", marks=pytest.mark.skipif(not hasattr(asyncio, "timeout"), reason="Python 3.11"))]


async def rest_of_budget(ctx, has_passed):
    """The step takes no time in a replay."""
    deadline = time.monotonic() + (0.01 if has_passed else NEVER)
    await ctx.step("spend", time.sleep, 0.02, idempotent=True)
    return deadline - time.monotonic()


@pytest.mark.parametrize("has_passed", [True, False])
@pytest.mark.parametrize("kind", [*DEADLINES, "sleep"])
def test_a_deadline_has_passed_in_a_replay_only_if_it_had_in_the_first_run(make_provider, kind, has_passed):
    provider, runs = make_provider(evict_after=0.01), []

    @provider.app.workflow
    async def flow(ctx):
        await ctx.checkpoint()
        seconds, work = await rest_of_budget(ctx, has_passed), lambda: ctx.sleep(NEVER if has_passed else 0.001)
        if kind == "sleep":
            other, timer = asyncio.ensure_future(work()), asyncio.ensure_future(asyncio.sleep(seconds))
            runs.append(timer in (await asyncio.wait([other, timer], return_when="FIRST_COMPLETED"))[0])
            other.cancel(), timer.cancel()
        else:
            runs.append(await misses(kind, work, seconds))
        await ctx.signal("end")

    with provider.serve() as client:
        assert replay(provider, client.start(flow)) == ("completed", [])
    assert len(runs) > 1 and set(runs) == {has_passed}


@pytest.mark.skipif(not hasattr(asyncio, "timeout"), reason="Python 3.11")
@pytest.mark.filterwarnings("ignore::rekindle.OrphanedStepsWarning")
@pytest.mark.parametrize("turns", [5, 50])
def test_a_replayed_answer_does_not_overtake_the_expiry_of_a_passed_deadline(make_provider, turns):
    provider, runs = make_provider(evict_after=0.01), []

    @provider.app.workflow
    async def flow(ctx):
        await ctx.step("first", time.sleep, 0.01, idempotent=True)
        is_late = await misses("timeout_at", lambda: ctx.step("late", time.sleep, 0.01, idempotent=True), -1)
        # A busy loop gives the agent time to answer.
        for _ in range(turns):
            time.sleep(0.01)
            await asyncio.sleep(0)
        runs.append((is_late, ctx.now()))
        await ctx.signal("end")

    with provider.serve() as client:
        assert replay(provider, client.start(flow))[0] == "completed"
    assert len(runs) > 1 and len(set(runs)) == 1 and runs[0][0]


@pytest.mark.skipif(not hasattr(asyncio, "timeout"), reason="Python 3.11")
def test_a_replayed_timer_does_not_move_the_clock_before_a_passed_deadline_expires(make_provider):
    provider, runs = make_provider(evict_after=0.01), []

    async def sleep_on_a_busy_loop(ctx):
        # The callback gives the agent time to answer before the task sees its cancellation.
        asyncio.get_running_loop().call_soon(time.sleep, 0.2)
        await ctx.sleep(0.5)

    @provider.app.workflow
    async def flow(ctx):
        await provider.do("first")
        runs.append((await misses("timeout_at", lambda: sleep_on_a_busy_loop(ctx), -1), ctx.now(), time.time()))
        await ctx.sleep(0.6)
        await ctx.signal("end")

    with provider.serve() as client:
        handle = client.start(flow)
        until(lambda: handle.status().questions)
        assert replay(provider, handle) == ("completed", [])
    assert len(runs) > 1 and len(set(runs)) == 1 and runs[0][0]


def test_a_deadline_of_anyio_expires_in_a_replay(make_provider):
    anyio = pytest.importorskip("anyio")
    provider, runs = make_provider(evict_after=0.01), []

    @provider.app.workflow
    async def flow(ctx):
        with anyio.move_on_after(NEVER if runs else 0.01) as scope:
            await ctx.sleep(NEVER)
        runs.append(scope.cancelled_caught)
        await ctx.signal("end")
        await asyncio.sleep(0.01)

    with provider.serve() as client:
        assert replay(provider, client.start(flow)) == ("completed", [])
    assert runs == [True, True]


def test_a_replay_repeats_what_concurrent_steps_have_appended_to_a_captured_list(make_provider):
    provider, runs = make_provider(evict_after=0.01), []
    turns = [threading.Event() for _ in range(4)]

    @provider.app.workflow
    async def flow(ctx):
        seen = []

        async def add(number):
            if number == 2:
                turns[0].set()
            await asyncio.to_thread(turns[number].wait, TIMEOUT)
            seen.append(number)

        async def branch(number):
            await ctx.step("add", add, number, idempotent=True)
            turns[number + 1].set()

        await asyncio.gather(*map(branch, range(3)))
        runs.append(list(seen))
        await ctx.signal("end")

    with provider.serve() as client:
        assert replay(provider, client.start(flow)) == ("completed", [])
    assert runs == [[0, 1, 2]] * 2


def test_a_timeout_around_a_loop_fires_in_a_restored_role(make_provider):
    provider, runs = make_provider(evict_after=0.01), []

    @provider.app.workflow(checkpoint_every=1)
    async def flow(ctx):
        loop, rounds = asyncio.get_running_loop(), ctx.restored or 0
        with contextlib.suppress(asyncio.CancelledError):
            loop.call_later(NEVER if runs else 0.3, asyncio.current_task().cancel)
            while True:
                await ctx.checkpoint(rounds)
                await provider.do("poll")
                rounds += 1
        runs.append(rounds)
        await ctx.signal("end")

    with provider.serve() as client:
        assert replay(provider, client.start(flow))[0] == "completed"
    assert runs[1:] == runs[:1]


@pytest.mark.parametrize(("before", "after"), [(0, 2), (2, 0)])
def test_an_edit_may_add_or_remove_a_sleep(make_provider, before, after):
    provider, runs = make_provider(evict_after=0.01), []
    provider.hold("slow")

    @provider.app.workflow
    async def flow(ctx):
        for _ in range(after if runs else before):
            await asyncio.sleep(0.01)
        late = await is_late("wait", task := asyncio.ensure_future(provider.do("slow")), NEVER if runs else 0.01)
        provider.release("slow")
        runs.append(late)
        await task
        await ctx.signal("end")

    with provider.serve() as client:
        assert replay(provider, client.start(flow)) == ("completed", [])
    assert runs == [True, True]


def test_a_replay_that_differs_inside_a_timeout_pauses_without_waiting_for_it(make_provider):
    provider, runs = make_provider(evict_after=0.01), []

    async def block(ctx):
        await asyncio.sleep(0.01)
        await (ctx.signal("other") if runs else provider.do("first"))

    @provider.app.workflow
    async def flow(ctx):
        await asyncio.wait_for(block(ctx), NEVER)
        runs.append(None)
        await ctx.signal("end")

    with provider.serve() as client:
        handle = client.start(flow)
        assert replay(provider, handle)[0] == "paused"
        assert "its replay differs" in handle.status().reason


def define_refund(app, pay, options):
    """The first run crashes after its wait was withdrawn. `ctx.checkpoint` waits for that, and saves nothing beside a timer."""
    runs = []

    @app.workflow
    async def refund(ctx):
        async def payment():
            await ctx.signal("approve", **options)
            pay()

        timer = asyncio.ensure_future(ctx.sleep(NEVER))
        runs.append(task := asyncio.ensure_future(payment()))
        await ctx.step("check", int, idempotent=True)
        if len(runs) == 1:
            task.cancel()
            await asyncio.wait([task])
            await ctx.checkpoint()
            raise MemoryError
        await task
        timer.cancel()

    return refund


@pytest.mark.parametrize("options", [{}, {"timeout": NEVER}, {"about": 990}])
def test_a_withdrawn_wait_listens_again(provider, options):
    paid = threading.Event()
    refund = define_refund(provider.app, paid.set, options)
    with provider.serve() as client:
        handle = client.start(refund)
        until(lambda: paid.is_set() or (handle.status().recoveries and handle.status().questions))
        assert not paid.is_set()
        handle.send("approve", question=handle.status().questions[0].number)
        assert provider.end(handle) == ("completed", [])
    assert paid.is_set()


def test_a_journal_of_level_9_never_replays_a_withdrawal_as_a_timeout(tmp_path):
    paid = threading.Event()
    app = old_levels.refund_app(paid.set, crashes=False)
    with Cluster(tmp_path, nodes=1, snapshot=old_levels.unpack_backup(tmp_path)) as cluster, app.serve(endpoints=cluster.endpoints) as client:
        handle = client.session("withdrawn")
        handle.resume()
        info = until(lambda: ((info := handle.status()).status == "paused" or paid.is_set()) and info)
    assert not paid.is_set()
    assert "whether that wait has timed out or was cancelled" in info.reason


@pytest.mark.parametrize("ending", ["timer", "failure", "exception", "stop"])
def test_a_finished_branch_of_a_cancelled_block_is_listed_and_not_compensated(make_provider, ending):
    provider, cancelled = make_provider(evict_after=0.01), []
    provider.hold("hotel")

    async def refuse():
        raise ValueError

    @provider.app.workflow
    async def flow(ctx):
        await provider.do("earlier")
        tasks = [asyncio.ensure_future(call) for call in (provider.charge("flight"), provider.do("hotel"))]
        try:
            await asyncio.wait(tasks[:1])
            if ending == "failure":
                await ctx.step("check", int, "no number")
            elif ending == "exception":
                await asyncio.ensure_future(refuse())
            await asyncio.wait(tasks, timeout=0.01 if ending == "timer" else None)
        except ValueError:
            pass
        finally:
            tasks[1].cancel()
            cancelled.append(None)
        await asyncio.wait(tasks)
        await ctx.signal("end")

    with provider.serve() as client:
        handle = client.start(flow)
        provider.reach("hotel")
        if ending == "stop":
            until(lambda: any(step.name == "charge" and step.succeeded for step in handle.status().steps))
            handle.cancel()
        until(lambda: cancelled)
        provider.release("hotel")
        _, listed = provider.end(handle) if ending == "stop" else replay(provider, handle)
    assert sorted(listed) == [("charge", "unreceived"), *[("check", "unclear")] * (ending == "failure"), ("do", "unreceived")]


async def give_up(kind, task, rival):
    with contextlib.suppress(asyncio.TimeoutError, ValueError):
        if kind == "shield":
            await asyncio.wait_for(asyncio.shield(task), 0.01)
        elif kind == "wait":
            await asyncio.wait([task], timeout=0.01)
        elif kind == "as_completed":
            await next(iter(asyncio.as_completed([task, rival()])))
        else:
            await asyncio.gather(task, rival())


@pytest.mark.parametrize("edition", [2, 3])
@pytest.mark.parametrize("kind", ["shield", "wait", "as_completed", "gather"])
def test_a_loser_that_runs_to_its_end_is_listed_unless_its_result_is_taken(make_provider, edition, kind):
    provider = make_provider(edition=edition, evict_after=0.01)

    async def refuse():
        raise ValueError

    async def trip(use):
        return await asyncio.gather(provider.charge(use))

    async def without_result(use):
        await trip(use)

    @provider.app.workflow
    async def flow(ctx, use):
        task = asyncio.ensure_future(without_result(use) if use == "none" else trip(use))
        await give_up(kind, task, refuse)
        provider.release(use)
        while not task.done():
            await ctx.sleep(0.01)
        if use == "awaited":
            await task
        elif use == "read":
            task.result()
        elif use == "waited for":
            await asyncio.wait([task])
        await ctx.signal("end")

    uses = ("ignored", "awaited", "read", "waited for", "none")
    provider.hold(*uses)
    with provider.serve() as client:
        handles = {use: client.start(flow, use) for use in uses}
        ends = {use: replay(provider, handle) for use, handle in handles.items()}
    assert ends == {use: ("completed", [("charge", "unreceived")] * (use == "ignored")) for use in uses}


def test_a_success_is_listed_if_its_block_raises_long_before_a_call_beside_it_is_abandoned(provider):
    provider.hold("slow")

    async def book_and_refuse():
        await provider.charge("flight")
        raise ValueError

    @provider.app.workflow
    async def flow(ctx):
        slow = asyncio.ensure_future(provider.do("slow"))
        with contextlib.suppress(ValueError):
            await asyncio.gather(slow, book_and_refuse())
        await provider.book("fallback")
        slow.cancel()
        provider.release("slow")

    with provider.serve() as client:
        status, listed = provider.end(client.start(flow))
    assert (status, sorted(listed)) == ("completed", [("charge", "unreceived"), ("do", "unreceived")])


@pytest.mark.parametrize("ending", ["raises", "is cancelled"])
def test_a_success_is_listed_if_a_call_beside_it_is_abandoned_before_its_block_ends(provider, ending):
    provider.hold("slow")

    @provider.app.workflow
    async def flow(ctx):
        paid = asyncio.Event()

        async def pay():
            await provider.charge("flight")
            paid.set()

        async def give_up():
            slow = asyncio.ensure_future(provider.do("slow"))
            await paid.wait()
            await provider.do("fallback")
            slow.cancel()
            await asyncio.wait([slow])
            provider.release("slow")
            if ending == "raises":
                raise ValueError
            block.cancel()
            await asyncio.Event().wait()

        block = asyncio.gather(pay(), give_up())
        with contextlib.suppress(ValueError, asyncio.CancelledError):
            await block

    with provider.serve() as client:
        status, listed = provider.end(client.start(flow))
    assert status == "completed" and ("charge", "unreceived") in listed


def test_a_loser_is_listed_before_a_checkpoint_beside_an_idle_task(make_provider):
    provider = make_provider(evict_after=0.01)
    provider.hold("loser")

    @provider.app.workflow(checkpoint_every=1)
    async def flow(ctx):
        idle = asyncio.ensure_future(asyncio.Event().wait())
        if ctx.restored is None:
            loser = asyncio.ensure_future(provider.charge("loser"))
            await asyncio.wait([loser], timeout=0.01)
            provider.release("loser")
            while not loser.done():
                await ctx.sleep(0.01)
        await ctx.checkpoint(1)
        idle.cancel()
        await ctx.signal("end")

    with provider.serve() as client:
        assert replay(provider, client.start(flow)) == ("completed", [("charge", "unreceived")])


def test_a_task_that_its_group_follows_is_no_loser_of_a_wait(provider):
    provider.hold("slow")

    @provider.app.workflow
    async def flow(ctx):
        async with asyncio.TaskGroup() as group:
            await asyncio.wait([group.create_task(provider.charge(it)) for it in ("slow", "fast")], return_when="FIRST_COMPLETED")
            provider.release("slow")

    with provider.serve() as client:
        assert provider.end(client.start(flow)) == ("completed", [])


@pytest.mark.parametrize("sleeps", [False, True])
def test_a_replay_lists_no_more_than_the_first_run(make_provider, sleeps):
    provider = make_provider(evict_after=0.01)

    @rekindle.step(readonly=True)
    async def watch():
        await asyncio.sleep(NEVER)

    @provider.app.workflow
    async def flow(ctx):
        background = asyncio.ensure_future(watch())
        await provider.charge("first")
        await provider.charge("second")
        background.cancel()
        if sleeps:
            await asyncio.sleep(0.05)
        await ctx.signal("end")

    with provider.serve() as client:
        assert replay(provider, client.start(flow)) == ("completed", [])


@pytest.mark.parametrize("kind", ["gather", "group"])
def test_a_finished_branch_of_a_block_that_loses_a_race_is_listed(provider, kind):
    provider.hold("hotel")

    @provider.app.workflow
    async def flow(ctx):
        has_flight = asyncio.Event()

        async def book_flight():
            await provider.charge("flight")
            has_flight.set()

        async def in_group():
            async with asyncio.TaskGroup() as group:
                group.create_task(provider.do("hotel"))
                group.create_task(book_flight())

        trip = asyncio.gather(provider.do("hotel"), book_flight()) if kind == "gather" else asyncio.ensure_future(in_group())
        await has_flight.wait()
        await provider.book("winner")
        trip.cancel()
        provider.release("hotel")
        await asyncio.wait([trip])

    with provider.serve() as client:
        status, listed = provider.end(client.start(flow))
    assert (status, sorted(listed)) == ("completed", [("charge", "unreceived"), ("do", "unreceived")])


def test_the_winner_of_a_race_is_not_listed(provider):
    provider.hold("loser")

    @provider.app.workflow
    async def flow(ctx):
        async def winner():
            await provider.charge("first")
            await provider.charge("second")

        loser = asyncio.ensure_future(provider.do("loser"))
        await asyncio.wait([loser, asyncio.ensure_future(winner())], return_when="FIRST_COMPLETED")
        loser.cancel()
        provider.release("loser")
        await asyncio.wait([loser])

    with provider.serve() as client:
        assert provider.end(client.start(flow)) == ("completed", [("do", "unreceived")])


@pytest.mark.parametrize("edition", [2, 3])
def test_a_task_that_ignores_its_cancellation_is_named_and_dropped(make_provider, edition):
    provider = make_provider(edition=edition, cancel_grace=0.01)

    async def stubborn(ctx):
        while True:
            with contextlib.suppress(asyncio.CancelledError):
                await ctx.sleep(NEVER)

    @provider.app.workflow
    async def flow(ctx):
        task = asyncio.ensure_future(stubborn(ctx))
        await provider.do("work")
        return task.done()

    with provider.serve() as client:
        handle = client.start(flow)
        assert provider.end(handle) == ("completed", [("stubborn", "failed")])
        assert any("are dropped" in line.text and "stubborn" in line.text for line in handle.logs())


def test_a_cleanup_in_a_task_group_of_anyio_ends(provider):
    anyio = pytest.importorskip("anyio")

    async def guarded(ctx):
        await provider.do("lock")
        try:
            await ctx.sleep(NEVER)
        finally:
            await ctx.cleanup(provider.do("unlock"))

    @provider.app.workflow
    async def flow(ctx):
        async with anyio.create_task_group() as group:
            group.start_soon(guarded, ctx)
            await ctx.signal("won")
            group.cancel_scope.cancel()

    with provider.serve() as client:
        handle = client.start(flow)
        until(lambda: any(step.succeeded for step in handle.status().steps))
        handle.send("won")
        assert provider.end(handle) == ("completed", [])
    assert provider.effects == ["lock", "unlock"]


@pytest.mark.skipif(not hasattr(asyncio, "TaskGroup"), reason="Python 3.11")
def test_a_role_that_waits_in_its_own_context_manager_is_evicted(make_provider):
    provider, runs = make_provider(evict_after=0.01), []

    @contextlib.asynccontextmanager
    async def background():
        async with asyncio.TaskGroup() as group:
            yield group

    @provider.app.workflow
    async def flow(ctx):
        runs.append(ctx.incarnation)
        async with background() as group:
            group.create_task(ctx.signal("end"))

    with provider.serve() as client:
        assert replay(provider, client.start(flow)) == ("completed", [])
    assert len(runs) == 2


def test_a_wait_that_one_replay_withdraws_late_does_not_stop_the_next(make_provider):
    provider, sent = make_provider(evict_after=0.01), []

    @provider.app.workflow
    async def flow(ctx):
        never = asyncio.ensure_future(ctx.signal("never"))
        await ctx.step("begin", int, idempotent=True)
        if sent != ["first"]:
            never.cancel()
        await ctx.signal("first")
        never.cancel()
        await ctx.signal("second")

    with provider.serve() as client:
        handle = client.start(flow)
        for name in ("first", "second"):
            until(lambda name=name: (info := handle.status()).status == "waiting" and [it.label for it in info.questions] == [name])
            sent.append(name)
            handle.send(name)
        assert provider.end(handle) == ("completed", [])
