"""A compensation undoes what its step did, whatever the code passes now."""

import pytest
from helpers.releases import edit

SOURCE = """
import dataclasses, threading
from functools import partial
refunds = {}
PRICES = {"cents": 1000}

@dataclasses.dataclass
class Bill:
    cents: int
    lock: object = None
    def refund(self): refund(0, "receiver", self.cents)

def charge(form=None, cents=None, lock=None): return 1000
def refund(receipt, form, cents): refunds[form] = cents
def refund_bound(form, cents, receipt): refund(0, form, cents)
def refund_item(receipt, form, item): refund(0, form, item["cents"] if isinstance(item, dict) else item.cents)
def refund_locked(receipt, form, cents, lock):
    with lock: refund(0, form, cents)
def refund_later(receipt): pass

async def pay(ctx):
    price, lock = 1000, threading.Lock()
    await ctx.step("a", charge, "positional", price, compensate=refund)
    await ctx.step("b", charge, "keyword", cents=price, compensate=refund)
    await ctx.step("c", charge, compensate=partial(refund, form="partial", cents=price))
    await ctx.step("d", charge, compensate=partial(refund_bound, "bound", price))
    await ctx.step("e", charge, compensate=lambda: refund(0, "captured", price))
    await ctx.step("f", charge, compensate=lambda _, it=price: refund(0, "default", it))
    await ctx.step("g", charge, compensate=Bill(price).refund)
    await ctx.step("h", charge, "global", PRICES, compensate=refund_item)
    await ctx.step("i", charge, "changed afterwards", bill := Bill(price), compensate=refund_item)
    await ctx.step("j", charge, "newly taken", price, compensate=refund_later)
    paid = None
    paid = await ctx.step("k", charge, compensate=lambda: refund(0, "result", paid))
    # locks
    bill.cents = price = 0

@app.workflow(checkpoint_every=1, on_change="report", compensate_with="recorded")
async def job(ctx):
    if ctx.restored is None:
        await pay(ctx)
    # checkpoint
    await ctx.signal("go")
    raise rekindle.TerminalError("declined")
"""
LOCKS = {
    "# locks": """await ctx.step("l", charge, "beside a lock", price, lock, compensate=refund_locked)
    await ctx.step("m", charge, "with a lock", Bill(price, lock), compensate=refund_item)
    await ctx.step("n", charge, compensate=lambda: refund_locked(0, "captured lock", price, lock))"""
}
CHECKPOINT = {"# checkpoint": "await ctx.checkpoint(True)"}
TAKEN = {"refund_later(receipt): pass": "refund_later(receipt, form, cents): refund(0, form, cents)"}
UNDECLARED = {"bill.cents = price = 0": "pass", ', compensate_with="recorded"': ""}
PRICE = TAKEN | {"1000": "1500"}


@pytest.mark.parametrize(
    ("variant", "changes"),
    [
        (LOCKS, PRICE),
        (CHECKPOINT, PRICE),
        (LOCKS, PRICE | {"refund_": "repay_"}),
        ({}, PRICE | {"partial(refund_bound, \"bound\", price)": "lambda: refund(0, 'bound', price)"}),
        (LOCKS | UNDECLARED, PRICE),
        (UNDECLARED, TAKEN | {"price": "amount", "Bill": "Invoice"}),
    ],
    ids=["a new price", "a checkpoint", "renamed functions", "a lambda for a partial", "no reading", "renamed variables and classes"],
)
def test_the_refund_equals_the_charge(roll_out, variant, changes):
    source = edit(SOURCE, variant)
    handle, module = roll_out(source, changes)
    assert handle.status().status == "failed", handle.status().reason
    assert module.refunds == dict.fromkeys(module.refunds, 1000)
    assert len(module.refunds) == source.count("compensate=")


@pytest.mark.slow
def test_an_argument_that_the_checkpoint_lacks_pauses(roll_out):
    handle, module = roll_out(edit(SOURCE, CHECKPOINT | {'taken", price': 'taken", lock'}), TAKEN)
    assert handle.status().status == "paused" and "step `j` now takes the step's arguments" in handle.status().reason
    assert not module.refunds
