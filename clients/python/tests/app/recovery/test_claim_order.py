"""After a rollback, claims are answered in the order of the lost execution."""

import asyncio
import uuid

import pytest

import rekindle
from tools.cluster import TIMEOUT, until

world = []
runs = []


@pytest.fixture(autouse=True)
def empty_world():
    world.clear()
    runs.clear()


@rekindle.step(readonly=True)
async def count(what, after=None):
    while after and after not in world:
        await asyncio.sleep(0.01)
    return world.count(what)


@rekindle.step(idempotent=True)
async def act(what, detail=None):
    world.append(what)


def play(cluster, function):
    """Rolls the function back once, at its end. Returns the second result."""
    app = rekindle.App(function.__name__.replace("_", "-"), claim_timeout=10 * TIMEOUT)

    @app.workflow(deterministic=False)
    async def order(ctx):
        runs.append(None)
        result = await function(ctx, len(runs) == 1)
        if len(runs) == 1:
            raise RuntimeError("crash")
        return result

    with app.serve(endpoints=cluster.endpoints) as client:
        handle = client.start(order)
        result = handle.result(timeout=TIMEOUT)
        assert not handle.status().orphaned_steps
        return result


def test_a_read_that_has_moved_behind_an_effect_sees_it(cluster):
    async def moved_read(ctx, is_first):
        if not is_first:
            await act("pay")
        payments = await count("pay")
        if is_first:
            await act("pay")
        await act("mail")
        return payments

    assert (play(cluster, moved_read), world) == (1, ["pay", "mail"])


def test_a_read_in_a_slower_task_keeps_its_result(cluster):
    async def slower_read(ctx, is_first):
        async def read():
            await ctx.sleep(0.01 if is_first else 0.5)
            return await count("pay")

        payments = asyncio.ensure_future(read())
        if is_first:
            await payments
        await act("pay")
        await act("mail", await payments)
        return await payments

    assert (play(cluster, slower_read), world) == (0, ["pay", "mail"])


def test_concurrent_tasks_keep_their_uuids(cluster):
    async def racing_draws(ctx, _):
        async def pay(name, after, lookups):
            for _ in range(lookups):
                await count(name, after)
            await act(name, str(ctx.uuid()))

        await asyncio.gather(pay("ada", "bob", 1), pay("bob", "eve", 1), pay("eve", None, 2))

    play(cluster, racing_draws)
    assert world == ["eve", "bob", "ada"]


def test_concurrent_calls_may_be_claimed_one_after_the_other(cluster):
    async def serial_claims(ctx, is_first):
        reference = str(ctx.uuid())
        if is_first:
            await asyncio.gather(count("ada", "bob"), act("bob", reference))
        else:
            await count("ada", "bob")
            await act("bob", reference)
        await act("mail")

    play(cluster, serial_claims)
    assert world == ["bob", "mail"]


def test_a_limited_read_that_has_waited_for_claims_does_not_wait_again_for_its_permit(cluster):
    app = rekindle.App(f"reads-{uuid.uuid4().hex}", claim_timeout="50ms", on_orphan="report")
    app.limit("slot", concurrent=1)

    @app.workflow(deterministic=False)
    async def flow(ctx):
        if ctx.incarnation == 1:
            await ctx.step("mail", str, "first")
        else:
            # This task might still repeat the mail, so the read waits for it.
            asyncio.ensure_future(ctx.signal("never")).add_done_callback(world.append)
        await rekindle.step(name="read", readonly=True, limit="slot")(lambda: "price")()
        if ctx.incarnation == 1:
            await ctx.step("mail", str, "second")
            raise ConnectionError("once")
        return "done"

    with app.serve(endpoints=cluster.endpoints) as client:
        assert client.start(flow).result(TIMEOUT) == "done"


def test_concurrent_calls_that_were_postponed_pause_once_each(cluster):
    protocol = "global protocol Ask(role main, role helper) { work() from main to helper; done() from helper to main; }"
    app = rekindle.App(f"late-{uuid.uuid4().hex}", rekindle.Protocol(protocol), claim_timeout="50ms")

    @app.role("main", deterministic=False)
    async def main(ctx):
        if ctx.incarnation > 1:
            await ctx.send("helper", "work")
            await ctx.receive("helper")
        await asyncio.gather(act("a"), act("b"))
        if ctx.incarnation == 1:
            raise ConnectionError("once")

    @app.role("helper")
    async def helper(ctx):
        await ctx.receive("main")
        await act("help")
        await ctx.send("main", "done")

    with app.serve(endpoints=cluster.endpoints) as client:
        handle = client.start(app.name)
        pauses = 0
        while until(lambda: (status := handle.status().status) in ("paused", "completed") and status) == "paused":
            assert (pauses := pauses + 1) <= 2
            handle.resume()
        assert sorted(world) == ["a", "b", "help"]
