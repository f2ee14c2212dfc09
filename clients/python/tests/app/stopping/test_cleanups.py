"""A stop arrives at the calls that a role awaits, and the role cleans up as under asyncio."""

import asyncio
import contextlib
import threading

import pytest
from helpers.journals import write_edition

import rekindle
from tools.cluster import TIMEOUT, until


def cancel_at(provider, handle, name, seen):
    """Lets the held step finish once the role has seen the cancellation."""
    provider.reach(name)
    handle.cancel()
    until(lambda: seen)
    provider.release(name)


@pytest.mark.parametrize(
    ("kind", "effects", "listed"),
    [
        ("do", ["lock", "work", "unlock"], [("do", "unreceived")]),
        ("charge", ["lock", "work", "unlock"], [("charge", "unreceived")]),
        ("book", ["lock", "work", "unlock", "undo work"], []),
    ],
)
def test_the_cleanup_follows_the_last_step_of_its_block(provider, kind, effects, listed):
    seen = []

    @provider.app.workflow
    async def flow(ctx):
        async with provider.locked():
            try:
                await getattr(provider, kind)("work")
            finally:
                seen.append(True)

    provider.hold("work")
    with provider.serve() as client:
        cancel_at(provider, handle := client.start(flow), "work", seen)
        assert (*provider.end(handle), provider.effects) == ("cancelled", listed, effects)


def test_a_step_that_outlasts_its_grace_is_in_doubt(make_provider):
    provider = make_provider(cancel_grace=0.05)

    @provider.app.workflow
    async def flow(ctx):
        async with provider.locked():
            await provider.charge("work")

    provider.hold("work")
    with provider.serve() as client:
        handle = client.start(flow)
        provider.reach("work")
        handle.cancel()
        assert (*provider.end(handle), provider.effects) == ("cancelled", [("charge", "uncompensated")], ["lock", "unlock"])


def test_gather_does_not_unlock_before_all_its_steps_have_ended(provider):
    seen = []

    @provider.app.workflow
    async def flow(ctx):
        async with provider.locked():
            try:
                await asyncio.gather(provider.book("a"), provider.book("b"))
            finally:
                seen.append(True)

    provider.hold("a", "b")
    with provider.serve() as client:
        handle = client.start(flow)
        provider.reach("b")
        cancel_at(provider, handle, "a", seen)
        until(lambda: "a" in provider.effects)
        provider.release("b")
        assert provider.end(handle) == ("cancelled", [])
    assert provider.effects == ["lock", "a", "b", "unlock", "undo b", "undo a"]


def test_a_parent_unlocks_after_the_cleanup_of_its_child(provider):
    @provider.app.workflow
    async def errand(ctx):
        try:
            await provider.do("begin")
            await ctx.signal("never")
        finally:
            await provider.do("tidy")

    @provider.app.workflow
    async def flow(ctx):
        async with provider.locked():
            await ctx.call(errand, key="errand")

    provider.hold("tidy")
    with provider.serve() as client:
        handle = client.start(flow)
        until(lambda: "begin" in provider.effects)
        handle.cancel()
        provider.reach("tidy")
        assert f"waiting for its child `{handle.id}:flow:errand`" in handle.status().reason
        provider.release("tidy")
        assert provider.end(handle) == ("cancelled", [])
    assert provider.effects == ["lock", "begin", "tidy", "unlock"]


@pytest.mark.parametrize("protection", ["shield", "cleanup"])
@pytest.mark.parametrize("is_child", [False, True])
def test_a_protected_cleanup_that_is_under_way_runs_to_its_end(provider, protection, is_child):
    async def tidy():
        await provider.do("first")
        await provider.do("second")

    @provider.app.workflow
    async def errand(ctx):
        await tidy()

    @provider.app.workflow
    async def flow(ctx):
        work = ctx.call(errand) if is_child else tidy()
        await (asyncio.shield(work) if protection == "shield" else ctx.cleanup(work))
        await provider.do("never")

    provider.hold("first")
    with provider.serve() as client:
        handle = client.start(flow)
        provider.reach("first")
        handle.cancel()
        provider.catch_up(client)
        provider.release("first")
        assert (*provider.end(handle), provider.effects) == ("cancelled", [], ["first", "second"])


def test_a_shielded_wait_for_a_signal_does_not_delay_the_end(provider):
    @provider.app.workflow
    async def flow(ctx):
        approval = asyncio.ensure_future(ctx.signal("approve"))
        async with provider.locked():
            await asyncio.shield(approval)

    with provider.serve() as client:
        handle = client.start(flow)
        until(lambda: handle.status().status == "waiting")
        handle.cancel()
        assert (*provider.end(handle), provider.effects) == ("cancelled", [], ["lock", "unlock"])


def test_a_shielded_cleanup_may_begin_with_a_wait(provider):
    seen = []

    async def hand_over(ctx):
        await ctx.signal("confirm")
        await provider.do("release")

    @provider.app.workflow
    async def flow(ctx):
        try:
            await asyncio.shield(hand_over(ctx))
        finally:
            seen.append(True)

    with provider.serve() as client:
        handle = client.start(flow)
        until(lambda: handle.status().status == "waiting")
        handle.cancel()
        until(lambda: seen)
        handle.send("confirm")
        assert (*provider.end(handle), provider.effects) == ("cancelled", [], ["release"])


def test_a_failed_cleanup_is_listed_and_compensations_follow(provider):
    @provider.app.workflow
    async def flow(ctx):
        await provider.book("seat")
        try:
            await ctx.signal("never")
        finally:
            raise ValueError("no key")

    with provider.serve() as client:
        handle = client.start(flow)
        until(lambda: handle.status().status == "waiting")
        handle.cancel()
        assert (*provider.end(handle), provider.effects) == ("cancelled", [("cleanup", "failed")], ["seat", "undo seat"])
        assert handle.status().orphaned_steps[0].arguments == "ValueError: no key"


def test_a_cleanup_that_fails_in_a_branch_of_gather_is_listed_by_its_step(provider):
    @rekindle.step
    async def unlock():
        raise rekindle.TerminalError("no key")

    @provider.app.workflow
    async def flow(ctx):
        async def branch():
            try:
                await ctx.signal("never")
            finally:
                await unlock()

        await asyncio.gather(branch(), ctx.sleep(3600))

    with provider.serve() as client:
        handle = client.start(flow)
        until(lambda: handle.status().status == "waiting")
        handle.cancel()
        assert provider.end(handle) == ("cancelled", [("unlock", "failed")])


@pytest.mark.parametrize("has_more", [False, True])
def test_a_session_that_is_cancelled_in_a_pause_starts_nothing_but_its_cleanup(provider, has_more):
    @provider.app.workflow
    async def flow(ctx):
        async with provider.locked():
            await provider.book("work")
            if has_more:
                await provider.charge("more")

    provider.hold("work")
    with provider.serve() as client:
        handle = client.start(flow)
        provider.reach("work")
        handle.pause()
        provider.catch_up(client)
        provider.release("work")
        until(lambda: handle.status().status == "paused")
        handle.cancel()
        until(lambda: handle.status().finished)
    assert provider.effects == ["lock", "work", "unlock", "undo work"]


def test_a_replay_gets_the_stop_at_the_same_call_behind_a_timer_of_asyncio(provider):
    seen = []

    @provider.app.workflow
    async def flow(ctx):
        await provider.do("first")
        await asyncio.sleep(0.05)
        try:
            await provider.book("work")
        finally:
            seen.append(True)
            await ctx.signal("go")
            await provider.do("tidy")

    provider.hold("work")
    with provider.serve() as client:
        cancel_at(provider, handle := client.start(flow), "work", seen)
        until(lambda: handle.status().status == "waiting")
        handle.send("go")
        assert (*provider.end(handle), provider.effects) == ("cancelled", [], ["first", "work", "tidy", "undo work"])
    assert len(seen) == 2


def test_the_failure_of_another_role_arrives_at_a_step(provider):
    pair = provider.app.add_protocol("pair", rekindle.Protocol("global protocol P(role a, role b) { done() from a to b; }"))
    seen = []

    @pair.role("a")
    async def a(ctx):
        async with provider.locked():
            try:
                await provider.book("work")
            finally:
                seen.append(True)
        await ctx.send("b", "done")

    @pair.role("b")
    async def b(ctx):
        await ctx.signal("fail")
        raise rekindle.TerminalError("declined")

    provider.hold("work")
    with provider.serve() as client:
        handle = client.start(pair)
        provider.reach("work")
        handle.send("fail", role="b")
        until(lambda: seen)
        provider.release("work")
        assert (*provider.end(handle), provider.effects) == ("failed", [], ["lock", "work", "unlock", "undo work"])


def test_a_fork_borrows_the_step_that_the_stop_let_finish(provider):
    seen = []

    @provider.app.workflow
    async def flow(ctx):
        try:
            await provider.charge("pay")
        finally:
            seen.append(True)
        return await provider.do("ship")

    provider.hold("pay")
    with provider.serve() as client:
        cancel_at(provider, handle := client.start(flow), "pay", seen)
        assert provider.end(handle) == ("cancelled", [("charge", "unreceived")])
        fork = handle.fork()
        assert (fork.result(TIMEOUT), provider.effects) == ("ship", ["pay", "ship"])
        assert provider.end(fork) == ("completed", [])


@pytest.mark.parametrize("rounds", [0, 1])
def test_a_running_role_takes_the_current_rules_at_its_next_checkpoint(make_provider, monkeypatch, rounds):
    provider = make_provider(edition=2)

    @provider.app.workflow
    async def flow(ctx):
        if rounds == 0:
            await ctx.signal("next")
        while True:
            if rounds:
                await ctx.checkpoint()
                if await ctx.signal("next") == "skip":
                    continue
            async with provider.locked():
                await provider.do("work")

    provider.hold("work")
    with provider.serve() as client:
        handle = client.start(flow)
        until(lambda: handle.status().status == "waiting")
        write_edition(monkeypatch, 3)
        if rounds:
            handle.send("next", "skip")
        handle.send("next")
        provider.reach("work")
        handle.cancel()
        provider.catch_up(client)
        provider.release("work")
        until(lambda: handle.status().finished)
        names_it = "it arrived before step `do` could run" in handle.status().reason
    assert (provider.effects, names_it) == ((["lock", "work", "unlock"], False) if rounds else (["lock", "work"], True))


@pytest.mark.parametrize("fails", [False, True])
def test_the_end_of_a_role_waits_for_a_shielded_cleanup(provider, fails):
    async def release():
        await provider.do("first")
        await provider.do("second")

    @provider.app.workflow
    async def flow(ctx):
        asyncio.shield(release()).cancel()
        if fails:
            raise rekindle.TerminalError("declined")

    with provider.serve() as client:
        assert provider.end(client.start(flow)) == ("failed" if fails else "completed", [])
    assert provider.effects == ["first", "second"]


def test_a_background_task_takes_the_cancellation_of_its_child_for_no_failure(provider):
    @provider.app.workflow
    async def child(ctx):
        await provider.do("started")
        await ctx.signal("never")

    async def background(ctx):
        try:
            await ctx.call(child)
        except Exception:
            await provider.do("fallback")

    @provider.app.workflow
    async def flow(ctx):
        task = asyncio.ensure_future(background(ctx))
        async with provider.locked():
            await asyncio.wait([task])

    with provider.serve() as client:
        handle = client.start(flow)
        until(lambda: {"started", "lock"} <= set(provider.effects) and handle.status().status == "waiting")
        handle.cancel()
        assert (provider.end(handle)[0], sorted(provider.effects)) == ("cancelled", ["lock", "started", "unlock"])


def test_a_task_whose_timeout_expires_as_its_role_returns_is_still_cancelled(provider):
    async def background(ctx):
        try:
            async with asyncio.timeout(0):
                try:
                    await ctx.signal("never")
                finally:
                    has_expired.set()
                    await provider.do("tidy")
        except TimeoutError:
            await ctx.signal("never")

    @provider.app.workflow
    async def flow(ctx):
        has_expired.clear()
        task = asyncio.ensure_future(background(ctx))
        while not has_expired.is_set():
            await ctx.sleep(0.001)
        seen.append(task.done())

    has_expired, seen = threading.Event(), []
    provider.hold("tidy")
    with provider.serve() as client:
        handle = client.start(flow)
        until(lambda: seen)
        provider.release("tidy")
        assert (*provider.end(handle), provider.effects) == ("completed", [], ["tidy"])


def test_a_task_that_has_recovered_from_a_cancellation_ends_with_its_role(provider):
    async def reminder(ctx, restarts):
        while True:
            try:
                await ctx.sleep("1d")
            except asyncio.CancelledError:
                if not restarts:
                    raise
                restarts.pop()

    @provider.app.workflow
    async def flow(ctx):
        task = asyncio.ensure_future(reminder(ctx, [True]))
        await provider.do("first")
        task.cancel()
        await provider.do("second")

    with provider.serve() as client:
        assert provider.end(client.start(flow)) == ("completed", [])


def test_the_end_of_a_role_spares_a_cleanup_that_follows_its_handler(provider):
    async def flusher(ctx):
        with contextlib.suppress(asyncio.CancelledError):
            await ctx.sleep("1d")
        await provider.do("flush")
        await provider.do("close")

    @provider.app.workflow
    async def flow(ctx):
        task = asyncio.ensure_future(flusher(ctx))
        await provider.do("work")
        task.cancel()

    with provider.serve() as client:
        assert (*provider.end(client.start(flow)), provider.effects) == ("completed", [], ["work", "flush", "close"])


@pytest.mark.parametrize("cancels_its_wait", [False, True])
def test_a_wait_that_a_crash_has_cancelled_does_not_time_out_in_the_replay(provider, cancels_its_wait):
    async def linger():
        try:
            await asyncio.Event().wait()
        finally:
            # The agent gets the earlier frames before it learns of the crash.
            await asyncio.sleep(0.2 * bool(crashes))
            crashes.clear()

    @provider.app.workflow
    async def flow(ctx):
        answer, _ = asyncio.ensure_future(ctx.signal("go")), asyncio.ensure_future(linger())
        try:
            await provider.do("work")
            if crashes:
                raise ConnectionError("once")
            await provider.do("again")
            return await answer
        finally:
            if cancels_its_wait:
                answer.cancel()

    crashes = [True]
    with provider.serve() as client:
        handle = client.start(flow)
        provider.reach("again")
        handle.send("go", "approved")
        assert handle.result(TIMEOUT) == "approved"
