"""A success that no caller has received is claimed, compensated or listed."""

import asyncio
import contextlib

import pytest

import rekindle
from tools.cluster import TIMEOUT, until


async def give_up(ctx, call):
    """Cancels a call when the signal `give up` comes."""
    task = asyncio.ensure_future(call)
    await ctx.signal("give up")
    task.cancel()
    await asyncio.wait([task])


def abandon(provider, handle, name, seen):
    provider.reach(name)
    handle.send("give up")
    until(lambda: seen)
    provider.release(name)


@pytest.mark.parametrize(
    ("edition", "kind", "undone", "listed"),
    [(3, "book", ["undo first"], []), (3, "charge", [], [("charge", "unreceived")]), (2, "book", [], [("book", "unreceived")])],
)
def test_the_first_of_two_bookings_is_undone_or_listed(make_provider, edition, kind, undone, listed):
    provider, seen = make_provider(edition=edition), []

    @provider.app.workflow
    async def flow(ctx):
        await give_up(ctx, getattr(provider, kind)("first"))
        seen.append(True)
        return await provider.book("second")

    provider.hold("first")
    with provider.serve() as client:
        abandon(provider, handle := client.start(flow), "first", seen)
        assert provider.end(handle) == ("completed", listed)
    assert (provider.effects if edition == 3 else sorted(provider.effects)) == ["first", "second", *undone]


@pytest.mark.parametrize("has_ended", [False, True])
def test_an_equal_call_claims_it(provider, has_ended):
    seen = []

    @provider.app.workflow
    async def flow(ctx):
        await give_up(ctx, provider.charge("pay"))
        seen.append(True)
        if has_ended:
            await ctx.signal("again")
        result = await provider.charge("pay")
        await ctx.signal("end")
        return result

    provider.hold("pay")
    with provider.serve() as client:
        abandon(provider, handle := client.start(flow), "pay", seen)
        if has_ended:
            until(lambda: handle.status().orphaned_steps)
            handle.send("again")
        until(lambda: handle.status().status == "waiting" and not handle.status().orphaned_steps)
        handle.send("end")
        assert (handle.result(TIMEOUT), provider.effects) == ("pay", ["pay"])
        assert provider.end(handle) == ("completed", [])


def test_a_checkpoint_compensates_it_once(provider):
    seen = []

    @provider.app.workflow
    async def flow(ctx):
        if ctx.restored is None:
            await give_up(ctx, provider.book("first"))
            seen.append(True)
            await provider.do("next")
        await ctx.checkpoint(1)
        await ctx.signal("never")

    provider.hold("first")
    with provider.serve() as client:
        abandon(provider, handle := client.start(flow), "first", seen)
        until(lambda: handle.status().status == "waiting")
        assert (provider.effects, handle.status().orphaned_steps) == (["first", "next", "undo first"], [])
        handle.cancel()
        assert (*provider.end(handle), provider.effects) == ("cancelled", [], ["first", "next", "undo first"])


@pytest.mark.parametrize(("kind", "later", "listed"), [("book", ["first", "undo first"], []), ("charge", [], [("charge", "uncompensated")])])
def test_the_next_effect_waits_only_for_the_grace(make_provider, kind, later, listed):
    provider = make_provider(cancel_grace=0.05)

    @provider.app.workflow
    async def flow(ctx):
        await give_up(ctx, getattr(provider, kind)("first"))
        await provider.do("second")
        await ctx.signal("end")

    provider.hold("first")
    with provider.serve() as client:
        handle = client.start(flow)
        provider.reach("first")
        handle.send("give up")
        until(lambda: provider.effects)
        until(lambda: kind == "book" or any("was interrupted" in line.text for line in handle.logs()))
        provider.release("first")
        handle.send("end")
        assert (*provider.end(handle), provider.effects) == ("completed", listed, ["second", *later])


def test_a_step_that_is_abandoned_while_it_waits_for_another_never_starts(provider):
    seen = []

    @provider.app.workflow
    async def flow(ctx):
        await give_up(ctx, provider.book("first"))
        await give_up(ctx, provider.charge("second"))
        seen.append(True)
        await provider.do("third")

    provider.hold("first")
    with provider.serve() as client:
        handle = client.start(flow)
        provider.reach("first")
        handle.send("give up")
        abandon(provider, handle, "first", seen)
        assert (*provider.end(handle), provider.effects) == ("completed", [], ["first", "third", "undo first"])


def test_a_booking_that_is_left_running_pauses_the_session(provider):
    seen = []

    @provider.app.workflow
    async def flow(ctx):
        task = asyncio.ensure_future(provider.book("loser"))
        task.add_done_callback(seen.append)
        await ctx.signal("give up")

    provider.hold("loser")
    with provider.serve() as client:
        abandon(provider, handle := client.start(flow), "loser", seen)
        assert (*provider.end(handle), provider.effects) == ("paused", [("book", "unreceived")], ["loser"])


def test_an_abandoned_child_cleans_up_before_the_next_effect(provider):
    @provider.app.workflow
    async def errand(ctx):
        await provider.book("seat")
        await ctx.signal("never")

    @provider.app.workflow
    async def flow(ctx):
        await give_up(ctx, ctx.call(errand))
        await provider.do("fallback")

    with provider.serve() as client:
        handle = client.start(flow)
        until(lambda: provider.effects)
        handle.send("give up")
        assert (*provider.end(handle), provider.effects) == ("completed", [], ["seat", "undo seat", "fallback"])


def test_the_uncaught_failure_of_a_child_fails_its_parent(provider):
    @provider.app.workflow
    async def errand(ctx):
        raise rekindle.TerminalError("sold out")

    @provider.app.workflow
    async def flow(ctx):
        await provider.book("seat")
        await ctx.call(errand)

    with provider.serve() as client:
        handle = client.start(flow)
        assert (*provider.end(handle), provider.effects) == ("failed", [], ["seat", "undo seat"])
        assert "sold out" in handle.status().reason


def test_a_timeout_around_a_polling_loop_expires_at_the_same_place_in_a_replay(provider):
    counts = []

    @provider.app.workflow
    async def flow(ctx):
        count = 0

        async def poll():
            nonlocal count
            while True:
                await provider.do("poll")
                count += 1
                await asyncio.sleep(0.05)

        # A replay that waited for the clock would not end.
        with contextlib.suppress(asyncio.TimeoutError):
            await asyncio.wait_for(poll(), 10 * TIMEOUT if counts else 0.5)
        counts.append(count)
        await ctx.signal("end")

    with provider.serve() as client:
        handle = client.start(flow)
        until(lambda: handle.status().status == "waiting")
        polls = len(provider.effects)
        handle.send("end")
        assert provider.end(handle)[0] == "completed"
    assert (counts[1:], len(provider.effects)) == (counts[:1], polls)


def test_a_wait_beside_one_that_has_lost_a_race_gets_a_warning(provider):
    @provider.app.workflow
    async def flow(ctx):
        for _ in range(2):
            calls = [asyncio.ensure_future(call) for call in (ctx.signal("approve"), ctx.sleep(0))]
            await asyncio.wait(calls, return_when=asyncio.FIRST_COMPLETED)

    with provider.serve() as client:
        handle = client.start(flow)
        handle.result(TIMEOUT)
        assert [line for line in handle.logs() if "an older wait for the signal `approve`" in line.text]


def test_a_deadline_that_repeats_earlier_rounds_counts_as_a_restart(make_provider):
    provider = make_provider(max_restarts=1)
    protocol = """global protocol Trade(role trader, role dealer) {
      rec Round {
        ask(Symbol) from trader to dealer;
        choice at dealer { quote() from dealer to trader; continue Round; } or after 1s { late() from dealer to trader; continue Round; }
      }
    }"""
    trade = provider.app.add_protocol("trade", rekindle.Protocol(protocol))

    @trade.role("trader")
    async def trader(ctx):
        while True:
            await ctx.send("dealer", "ask", "fast")
            await ctx.receive("dealer")
            await ctx.send("dealer", "ask", "slow")
            await ctx.receive("dealer")

    @trade.role("dealer", deterministic=False)
    async def dealer(ctx):
        while True:
            if (await ctx.receive("trader")).payload == "slow":
                await ctx.sleep(3600)
            await ctx.send("trader", "quote")

    with provider.serve() as client:
        handle = client.start(trade)
        assert provider.end(handle)[0] == "paused"
        assert "missed an `after` deadline 2 times" in handle.status().reason


def test_an_equal_call_claims_a_step_whose_task_has_not_seen_its_cancellation(provider):
    seen = []

    @provider.app.workflow
    async def flow(ctx):
        task = asyncio.ensure_future(provider.charge("pay"))
        await ctx.signal("give up")
        task.cancel()
        seen.append(True)
        return await provider.charge("pay")

    provider.hold("pay")
    with provider.serve() as client:
        abandon(provider, handle := client.start(flow), "pay", seen)
        assert (provider.end(handle), provider.effects) == (("completed", []), ["pay"])


def test_a_cleanup_does_not_claim_the_result_of_a_step_that_has_stopped_early(provider):
    @rekindle.step(idempotent=True)
    async def export():
        provider.started.append("export")
        while "export" in provider.gates and not rekindle.step_cancelled():
            await asyncio.sleep(0.01)
        return "partial" if provider.gates.pop("export", None) else "whole"

    @provider.app.workflow
    async def flow(ctx):
        try:
            await export()
        finally:
            await provider.do("prepare")
            await provider.do(await export())

    provider.hold("export")
    with provider.serve() as client:
        handle = client.start(flow)
        provider.reach("export")
        handle.cancel()
        assert (provider.end(handle), provider.effects) == (("cancelled", [("export", "unreceived")]), ["prepare", "whole"])


@pytest.mark.parametrize("retries", [False, True])
def test_a_cancelled_gather_abandons_the_calls_that_have_finished(provider, retries):
    seen = []

    @rekindle.step(name="pay")
    async def pay():
        provider.effects.append("pay")

    async def received():
        seen.append(await provider.book("received"))

    @provider.app.workflow
    async def child(ctx):
        pass

    @provider.app.workflow
    async def flow(ctx):
        booking = ctx.step("flight", provider.effects.append, "flight", compensate=_refund)
        both = asyncio.gather(pay(), booking, ctx.call(child), received(), ctx.signal("never"))
        # After a timer, the agent would also list whichever success came just before it.
        await asyncio.wait(both._children[:4])
        both.cancel()
        await asyncio.wait([both])
        if retries:
            await pay()

    async def _refund(_):
        provider.effects.append("undo flight")

    with provider.serve() as client:
        status, listed = provider.end(client.start(flow))
    assert sorted(provider.effects) == ["flight", "pay", "received", "undo flight"]
    names = sorted(name.rpartition(":")[2].rpartition(".")[2] for name, _ in listed)
    assert (status, names, {fate for _, fate in listed}) == ("completed", ["child"] + ["pay"] * (not retries), {"unreceived"})
