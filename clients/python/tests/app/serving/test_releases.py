"""A session waits, its worker leaves, and a worker with other code continues it."""

import asyncio
import contextlib
import dataclasses
import itertools
import threading
import uuid
from unittest import mock

import pytest

import rekindle
from rekindle.serving import code
from tools.cluster import TIMEOUT, until

pytestmark = pytest.mark.filterwarnings("ignore::rekindle.OrphanedStepsWarning")


class Shop:
    """One session of one app through its releases, and a provider that honours idempotency keys."""

    def __init__(self, cluster, client):
        self.name = f"shop-{uuid.uuid4().hex[:8]}"
        self.session = client.session(self.name)
        self.cluster = cluster
        self.ledger = {}
        self.lock = threading.Lock()

    def pay(self, what):
        with self.lock:
            return self.ledger.setdefault(rekindle.idempotency_key(), what)

    def charge(self, what, **options):
        return rekindle.step(name="charge", idempotent=True, **options)(self.pay)(what)

    def charges(self):
        return list(self.ledger.values())

    @contextlib.contextmanager
    def release(self, body, max_steps=None, **options):
        app = rekindle.App(self.name, **options)

        @app.workflow
        async def order(ctx):
            result = await body(ctx)
            await ctx.signal("end")
            return result

        @app.workflow
        async def child(ctx, what: str):
            return await self.charge(what)

        new_code = mock.patch.object(code, "digest", return_value=uuid.uuid4().hex)
        with new_code, app.serve(endpoints=self.cluster.endpoints, max_steps=max_steps) as client:
            client.start(order, id=self.name)
            yield

    def start(self, body, **options):
        with self.release(body, **options):
            self.question()

    def question(self, after=0):
        return until(lambda: [it for it in self.session.status().questions if it.number > after])[0]

    def finish(self):
        self.session.send("end")
        return self.session.result(TIMEOUT, or_paused=True)

    def accept(self):
        self.session.resume(accept_changes=True)
        return self.session.result(TIMEOUT, or_paused=True)

    def listed(self):
        return [(step.name, step.fate) for step in self.session.status().orphaned_steps]


@pytest.fixture
def shop(cluster, client):
    return Shop(cluster, client)


def test_a_changed_argument_pauses_by_the_setting_of_its_record_until_it_is_accepted(shop):
    async def bill(price):
        return [await shop.charge(price), await shop.charge(price)]

    shop.start(lambda ctx: bill(1000))
    with shop.release(lambda ctx: bill(1500), on_change="report"):
        with pytest.raises(rekindle.SessionPaused, match=r"charge\(1500\).*charge\(1000\).*`what` changed \(2 calls"):
            shop.finish()
        assert shop.accept() == [1000, 1000]
    assert (shop.charges(), shop.listed()) == ([1000, 1000], [("charge", "changed")])


@pytest.mark.parametrize(("varies", "listed"), [((), [("charge", "changed")]), (["what"], [])])
def test_by_default_a_change_is_listed_unless_it_is_declared(shop, varies, listed):
    shop.start(lambda ctx: shop.charge("noon"), on_change="report")
    with shop.release(lambda ctx: shop.charge("evening", varies=varies), on_change="report"):
        assert shop.finish() == "noon"
    assert shop.listed() == listed


@pytest.mark.parametrize("on_change", ["report", "pause"])
def test_an_inserted_call_stops_and_accepting_it_repeats_nothing(shop, on_change):
    async def bill(ctx, items, timeout):
        receipts = [await shop.charge(item, compensate=print) for item in items]
        await ctx.sleep(timeout)
        await ctx.signal("never", timeout=timeout)
        return [*receipts, await ctx.call(f"{shop.name}.child", "gift")]

    with shop.release(lambda ctx: bill(ctx, ["goods"], 0.01), on_change=on_change):
        shop.question(after=1)
    with shop.release(lambda ctx: bill(ctx, ["fee", "goods"], "1d"), on_change=on_change):
        with pytest.raises(rekindle.SessionPaused, match=r"charge\(.goods.\)` in another order"):
            shop.finish()
        assert shop.charges() == ["goods", "gift"]
        assert shop.accept() == ["fee", "goods", "gift"]
    assert (shop.charges(), shop.listed()) == (["goods", "gift", "fee"], [])


@pytest.mark.parametrize("kind", ["step", "child"])
def test_concurrent_calls_keep_their_records_and_a_new_one_gets_its_own_key(shop, kind):
    def pay(ctx, names):
        calls = (shop.charge(name) if kind == "step" else ctx.call(f"{shop.name}.child", name) for name in names)
        return asyncio.gather(*calls)

    shop.start(lambda ctx: pay(ctx, ["ann", "bob"]))
    with shop.release(lambda ctx: pay(ctx, ["cy", "bob", "ann"])):
        with pytest.raises(rekindle.SessionPaused, match="does not return to question `end`"):
            shop.finish()
        assert shop.accept() == ["cy", "bob", "ann"]
    assert (sorted(shop.charges()), shop.listed()) == (["ann", "bob", "cy"], [("end", "changed")])


@pytest.mark.parametrize("checkpoints", [False, True])
def test_a_loop_takes_a_patch_in_its_next_round_and_keeps_it(shop, checkpoints):
    async def bill(ctx, has_patch):
        for month in range(ctx.restored or 0, 3):
            if checkpoints:
                await ctx.checkpoint(month)
            await shop.charge(month)
            if has_patch and await ctx.patched("mail", each=True):
                await shop.charge(f"mail {month}")
            await ctx.signal("due")

    shop.start(lambda ctx: bill(ctx, False))
    for number in (1, 2, 3):
        with shop.release(lambda ctx: bill(ctx, True)):
            shop.session.send("due")
            shop.question(after=number)
    assert (shop.charges(), shop.listed()) == ([0, 1, "mail 1", 2, "mail 2"], [])


def test_an_answer_survives_an_added_field_but_not_another_subject(shop):
    def ask(ctx, **fields):
        refund = dataclasses.make_dataclass("Refund", [(name, int, value) for name, value in fields.items()])
        return ctx.signal("approve", bool, about=refund())

    shop.start(lambda ctx: ask(ctx, cents=10))
    shop.session.send("approve", True, question=1)
    with shop.release(lambda ctx: ask(ctx, cents=10, fee=0)):
        assert shop.question(after=1).label == "end"
    with shop.release(lambda ctx: ask(ctx, cents=9000)), pytest.raises(rekindle.SessionPaused, match="`about.cents`"):
        shop.finish()


def test_an_acceptance_covers_one_value_which_keeps_its_record_in_a_new_order(shop):
    async def bill(ctx, *items):
        receipts = [await shop.charge(item) for item in items]
        await ctx.signal("next")
        return receipts

    shop.start(lambda ctx: bill(ctx, 10))
    with shop.release(lambda ctx: bill(ctx, 15)):
        shop.session.send("next")
        until(lambda: shop.session.status().status == "paused")
        shop.session.resume(accept_changes=True)
        shop.question(after=1)
    with shop.release(lambda ctx: bill(ctx, 20)), pytest.raises(rekindle.SessionPaused, match="the code has changed"):
        shop.finish()
    with shop.release(lambda ctx: bill(ctx, "fee", 15)):
        shop.session.resume()
        with pytest.raises(rekindle.SessionPaused, match="in another order"):
            shop.session.result(TIMEOUT, or_paused=True)
        assert shop.accept() == ["fee", 10]
    assert shop.charges() == [10, "fee"]


def test_an_inserted_lambda_does_not_claim_the_record_of_another(shop):
    async def bill(ctx, has_fee):
        fee = has_fee and await ctx.step("charge", lambda: shop.pay("fee"), idempotent=True)
        return [fee, await ctx.step("charge", lambda: shop.pay("goods"), idempotent=True)]

    shop.start(lambda ctx: bill(ctx, False))
    with shop.release(lambda ctx: bill(ctx, True)):
        with pytest.raises(rekindle.SessionPaused, match="in another order"):
            shop.finish()
        assert shop.accept() == ["fee", "goods"]
    assert shop.charges() == ["goods", "fee"]


def test_a_changed_step_in_doubt_stops_before_its_compensation_could_get_the_new_arguments(shop):
    def pay(amount):
        shop.pay(amount)
        raise rekindle.OutcomeUnknown("no answer")

    def bill(ctx, amount):
        retry = rekindle.Retry(initial="1h")
        charge = ctx.step("charge", pay, amount, idempotent=True, retry=retry, compensate=lambda receipt, amount: None)
        return asyncio.gather(charge, ctx.signal("end"))

    with shop.release(lambda ctx: bill(ctx, 10), on_change="report"):
        until(lambda: shop.charges() and shop.session.status().status == "waiting")
    release = shop.release(lambda ctx: bill(ctx, 20), on_change="report")
    with release, pytest.raises(rekindle.SessionPaused, match="`amount` changed"):
        shop.finish()


def pay_opaquely(shop, ctx, names):
    async def pay(hidden):
        await asyncio.sleep(0.02)
        return shop.pay(next(hidden))

    return asyncio.gather(*(ctx.step("pay", pay, itertools.repeat(name), idempotent=True) for name in names))


def test_an_effect_that_joins_a_batch_of_opaque_calls_stops_before_another_is_repeated(shop):
    shop.start(lambda ctx: pay_opaquely(shop, ctx, ["bob", "cy"]), on_change="report")
    release = shop.release(lambda ctx: pay_opaquely(shop, ctx, ["ann", "bob", "cy"]), on_change="report")
    with release, pytest.raises(rekindle.SessionPaused, match="cannot be told apart"):
        shop.finish()
    assert sorted(shop.charges()) == ["bob", "cy"]


def test_opaque_calls_that_have_waited_for_a_place_are_not_new(shop):
    with shop.release(lambda ctx: pay_opaquely(shop, ctx, range(20)), max_steps=1):
        until(shop.charges)
    with shop.release(lambda ctx: pay_opaquely(shop, ctx, range(20)), max_steps=1):
        assert shop.finish() == list(range(20))
    assert (len(shop.charges()), shop.listed()) == (20, [])


def test_a_deleted_call_is_named(shop):
    async def bill(items):
        return [await shop.charge(item) for item in items]

    shop.start(lambda ctx: bill(["fee", "goods"]))
    with shop.release(lambda ctx: bill(["goods"])), pytest.raises(rekindle.SessionPaused, match=r"skips .*charge\(.fee"):
        shop.finish()


@pytest.mark.parametrize("on_change", ["report", "pause"])
def test_a_deleted_open_question_is_named_before_the_next_effect(shop, on_change):
    shop.start(lambda ctx: ctx.signal("approve", about="goods"), on_change=on_change)
    shop.session.send("approve", True, question=1)
    with shop.release(lambda ctx: shop.charge("goods"), on_change=on_change):
        if on_change == "pause":
            with pytest.raises(rekindle.SessionPaused, match="does not return to question `approve"):
                shop.finish()
            assert shop.charges() == []
        assert (shop.accept() if on_change == "pause" else shop.finish()) == "goods"
    assert shop.listed() == [("approve", "changed")]


def test_a_stop_compensates_a_step_that_accepted_code_has_removed(shop):
    async def bill(ctx, *items):
        for item in items:
            await rekindle.step(name=item, idempotent=True, compensate=note_refund)(shop.pay)(item)
        await ctx.signal("next")

    shop.start(lambda ctx: bill(ctx, "removed", "kept"))
    with shop.release(lambda ctx: bill(ctx, "kept")):
        shop.session.send("next")
        until(lambda: shop.session.status().status == "paused")
        shop.session.resume(accept_changes=True)
        shop.question(after=1)
        assert shop.listed() == [("removed", "uncompensated")]
        shop.session.cancel()
        until(lambda: shop.session.status().finished)
    assert (sorted(REFUNDS), shop.listed()) == (["kept", "removed"], [])


REFUNDS = []


def note_refund(item):
    REFUNDS.append(item)
