"""A rollback passes a step that has failed and waits for its retry."""

import asyncio
import contextlib
import threading

import pytest

import rekindle
from tools.cluster import TIMEOUT, until

calls = []
runs = []


@pytest.fixture(autouse=True)
def empty_world():
    calls.clear()
    runs.clear()


async def crash_after(ctx, count):
    while len(calls) < count:
        await ctx.sleep(0.01)
    raise RuntimeError("crash")


def play(cluster, name, function):
    app = rekindle.App(name, on_orphan="pause")
    app.workflow(deterministic=False)(function)
    with app.serve(endpoints=cluster.endpoints) as client:
        handle = client.start(name)
        until(lambda: handle.status().status in ("paused", "completed"))
        return handle.status()


@rekindle.step(timeout=0.3, retry=rekindle.Retry(attempts=3, initial=0.2))
async def charge():
    calls.append("charge")
    await asyncio.sleep(TIMEOUT)


def test_a_rollback_does_not_renew_the_attempts_of_a_step_that_is_not_idempotent(cluster):
    async def order(ctx):
        runs.append(None)
        if len(runs) == 1:
            await asyncio.gather(charge(), crash_after(ctx, 2))
        with pytest.raises(rekindle.StepTimeout):
            await charge()

    assert (play(cluster, "spent-retries", order).status, len(calls)) == ("completed", 3)


def unbook(_):
    calls.append("unbook")


@rekindle.step(idempotent=True, compensate=unbook, retry=rekindle.Retry(attempts=2, initial=TIMEOUT))
def book(settling):
    calls.append(rekindle.idempotency_key())
    if len(runs) == 1:
        raise rekindle.OutcomeUnknown("no reply") if settling == "acts" else OSError


@pytest.mark.parametrize(("settling", "status"), [("acts", "paused"), ("raises", "completed")])
def test_only_a_step_that_has_lost_its_reply_keeps_its_order(cluster, settling, status):
    async def order(ctx):
        runs.append(None)
        if len(runs) == 1:
            await asyncio.gather(book(settling), crash_after(ctx, 1))
        await ctx.step("mail", abs, 1)
        await book(settling)

    assert play(cluster, f"settling-{settling}", order).status == status


@rekindle.step(idempotent=True, compensate=unbook)
def reserve(reference):
    calls.append("reserve")


def test_a_session_pauses_before_it_repeats_a_compensated_call_with_the_same_uuid(cluster):
    app = rekindle.App("spent-uuid", on_orphan="pause")

    @app.workflow(deterministic=False)
    async def order(ctx):
        runs.append(None)
        reference = str(ctx.uuid())
        await ctx.step("announce", len, reference)
        if len(runs) > 1:
            await ctx.step("mail", abs, 1)
        await reserve(reference)
        if len(runs) == 1:
            raise RuntimeError("crash")

    with app.serve(endpoints=cluster.endpoints) as client:
        handle = client.start(order)
        until(lambda: handle.status().status in ("paused", "completed"))
        assert calls == ["reserve", "unbook"]
        assert "the same UUID" in handle.status().reason
        handle.resume()
        until(lambda: handle.status().finished)
        assert [(it.name, it.fate) for it in handle.status().orphaned_steps] == [("reserve", "compensated")]
    assert calls == ["reserve", "unbook", "reserve"]


def test_a_fork_with_new_uuids_does_not_report_one_that_its_original_has_spent(cluster):
    app = rekindle.App("spent-before-fork")

    @app.workflow(deterministic=False)
    async def order(ctx, original):
        runs.append(None)
        reference = str(ctx.uuid())
        await ctx.step("announce", len, reference)
        if len(runs) == 1 or ctx.session != original:
            await reserve(reference)
        if len(runs) == 1:
            raise RuntimeError("crash")
        await ctx.step("mail", abs, 1)

    with app.serve(endpoints=cluster.endpoints) as client:
        handle = client.start(order, "spender", id="spender")
        until(lambda: handle.status().finished)
        fork = handle.fork(id="spender-fork", step="announce")
        until(lambda: fork.status().finished)
        assert (calls, fork.status().orphaned_steps) == (["reserve", "unbook", "reserve"], [])


def test_a_rewind_names_a_failed_step_that_an_earlier_rollback_has_passed(cluster):
    app = rekindle.App("rewound-failure", abort_timeout=0.1)

    @app.workflow(deterministic=False)
    async def order(ctx):
        runs.append(None)
        if len(runs) == 1:
            await ctx.step("charge", int, "no amount")
        await ctx.signal("end")

    with app.serve(endpoints=cluster.endpoints) as client:
        handle = client.start(order)
        until(lambda: len(runs) > 1 and handle.status().rollbacks)
        assert [(it.name, it.fate) for it in handle.rewind(role="order").steps] == [("charge", "repeated")]
        handle.terminate()


@rekindle.step(idempotent=True, compensate=unbook, timeout=0.1)
def book_until_the_rollback():
    until(lambda: len(runs) > 1)
    return "booked"


def test_a_late_success_does_not_replace_a_failure_that_a_kept_effect_has_followed(cluster, tmp_path):
    protocol = tmp_path / "desk.scr"
    protocol.write_text("global protocol Desk(role lead, role desk) { go() from lead to desk; done() from desk to lead; }")
    app = rekindle.App("late-leftover", protocol)

    @app.role("lead", deterministic=False)
    async def lead(ctx):
        runs.append(None)
        await ctx.send("desk", "go")
        await ctx.receive("desk")
        await ctx.step("mail", abs, 1)
        if len(runs) == 1:
            raise RuntimeError("crash")

    @app.role("desk")
    async def desk(ctx):
        await ctx.receive("lead")
        try:
            calls.append(await book_until_the_rollback())
        except rekindle.StepTimeout:
            calls.append("timeout")
        await ctx.send("lead", "done")

    with app.serve(endpoints=cluster.endpoints) as client:
        handle = client.start(app)
        until(lambda: handle.status().finished)
        assert calls == ["timeout", "timeout"]
        assert [it.name for it in handle.status().orphaned_steps] == ["book_until_the_rollback"]


@rekindle.step(idempotent=True, compensate=unbook, timeout=0.1)
async def book_despite_the_timeout():
    runs.append(None)
    try:
        await asyncio.sleep(TIMEOUT if len(runs) < 3 else 0)
    except asyncio.CancelledError:
        if len(runs) == 1:
            raise
        await asyncio.sleep(0.5)
    calls.append("book")


def test_a_settlement_that_has_timed_out_does_not_act_after_the_compensation(cluster):
    async def order(ctx):
        with pytest.raises(rekindle.StepTimeout):
            await book_despite_the_timeout()
        raise rekindle.TerminalError("no room")

    app = rekindle.App("slow-settlement")
    app.workflow(order)
    with app.serve(endpoints=cluster.endpoints) as client:
        handle = client.start(order)
        until(lambda: handle.status().finished)
    assert (calls, len(runs)) == (["book", "unbook"], 2)


def test_a_retry_keeps_the_key_of_an_attempt_that_has_lost_its_reply_after_the_rollback(cluster):
    protocol = "global protocol Order(role desk, role till) { pay() from desk to till; paid() from till to desk; }"
    app = rekindle.App("late-loss", protocol=rekindle.Protocol(protocol))
    is_rolled_back = threading.Event()

    def pay():
        calls.append(rekindle.idempotency_key())
        if len(calls) == 1:
            is_rolled_back.wait(TIMEOUT)
            raise ConnectionResetError

    @app.role("desk", deterministic=False)
    async def desk(ctx):
        runs.append(None)
        await ctx.send("till", "pay")
        if len(runs) == 1:
            await crash_after(ctx, 1)
        await ctx.receive("till")

    @app.role("till")
    async def till(ctx):
        await ctx.receive("desk")
        with contextlib.suppress(ConnectionError):
            await ctx.step("pay", pay)
        await ctx.step("pay", pay)
        await ctx.send("desk", "paid")

    with app.serve(endpoints=cluster.endpoints) as client:
        handle = client.start("late-loss")
        until(lambda: handle.status().recoveries)
        is_rolled_back.set()
        handle.result(TIMEOUT, or_paused=True)
        assert (len(calls), len(set(calls)), list(handle.status().orphaned_steps)) == (2, 1, [])


def test_a_child_that_a_rewind_has_kept_follows_the_steps_that_ran_again(cluster):
    app = rekindle.App("kept-child", claim_timeout="200ms")

    @app.workflow
    async def ship(ctx):
        await ctx.step("ship", calls.append, "ship")

    @app.workflow(deterministic=False)
    async def order(ctx):
        runs.append(None)
        await reserve("room")
        await ctx.call(ship)
        if len(runs) == 1:
            await ctx.signal("never")
        if len(runs) == 2:
            raise RuntimeError("crash")

    with app.serve(endpoints=cluster.endpoints) as client:
        handle = client.start(order)
        until(lambda: handle.status().questions)
        handle.rewind(step="reserve", confirm=[it.name for it in handle.rewind(step="reserve", dry_run=True).steps if it.name != "reserve"])
        handle.result(TIMEOUT, or_paused=True)
        assert (calls, list(handle.status().orphaned_steps)) == (["reserve", "ship", "unbook", "reserve"], [])
