"""Without a declaration, a compensation gets what its step has used, and pauses if another of its values has changed."""

from collections.abc import Callable
from pathlib import Path
from textwrap import dedent, indent
from typing import Any

import pytest
from helpers.releases import release

import rekindle
from rekindle import testing

HEAD = """
import asyncio, dataclasses, functools, threading, rekindle
app = rekindle.App("stale")
undone = []

@dataclasses.dataclass
class Order:
    id: str = "o1"
    total: int = 100
    shipped: int = 0
    receipt: str | None = None
    def refund(self): undo(self.total - self.shipped)
    def cancel(self): undo(self.id)

class Plain:
    def __init__(self): self.id, self.shipped, self.lock = "p1", 0, threading.Lock()

def undo(value): undone.append(value)
def refund(receipt, order): order.refund()
def act(value=None): return f"receipt {value}"

@app.workflow(checkpoint_every=1)
async def job(ctx):
    order, plain, total, shipped = Order(), Plain(), 100, 0
"""
SEATS = 'for seat in ["a", "b"]:\n    '
RIGHT = {
    "an argument": ('await ctx.step("s", act, order, compensate=refund)\norder.shipped = 60', [100]),
    "an argument beside a variable": (
        'await ctx.step("s", act, order, compensate=lambda _, it: undo(it.shipped + total))\norder.shipped = 60',
        [100],
    ),
    "a loop": (SEATS + 'await ctx.step("s", act, seat, compensate=lambda: undo(seat))', ["b", "a"]),
    "a derived argument": (SEATS + 'await ctx.step("s", act, seat.upper(), compensate=lambda: undo(seat))', ["b", "a"]),
    "a step's closure": (SEATS + 'await ctx.step("s", lambda: act(seat), compensate=lambda: undo(seat))', ["b", "a"]),
    "nested functions": (
        SEATS + 'def book(): act(seat)\n    def free(): undo(seat)\n    await ctx.step("s", book, compensate=free)',
        ["b", "a"],
    ),
    "a loop over objects": (
        'for it in Order("a"), Order("b"):\n    await ctx.step("s", act, it.id, compensate=lambda: it.cancel())',
        ["b", "a"],
    ),
    "the result in a loop": (
        SEATS + 'booking = await ctx.step("s", act, seat, compensate=lambda: undo(booking))',
        ["receipt b", "receipt a"],
    ),
    "the result in a field": ('order.receipt = await ctx.step("s", act, 1, compensate=lambda: undo(order.receipt))', ["receipt 1"]),
    "another field": ('await ctx.step("s", act, compensate=lambda: undo(order.id))\norder.shipped = 60', ["o1"]),
    "another field of a receiver": ('await ctx.step("s", act, compensate=order.cancel)\norder.shipped = 60', ["o1"]),
    "another field of a plain object": ('await ctx.step("s", act, compensate=lambda: undo(plain.id))\nplain.shipped = 60', ["p1"]),
    "the app's own step method": (
        'class Saga:\n    async def step(self, name, fn, seat, **own): return [await ctx.step(name, fn, seat * 2, **own)]\n'
        'seat = "a"\nbooking = await Saga().step("s", act, seat, compensate=lambda: undo([seat, booking]))',
        [["a", ["receipt aa"]]],
    ),
    "a checkpoint": (
        'if not ctx.restored:\n    await ctx.step("s", act, compensate=lambda: undo(total))\nawait ctx.checkpoint(True)',
        [100],
    ),
}
REFUND = 'await ctx.step("s", act, total, compensate=lambda: undo(total - shipped))\n'
STALE = {
    "a variable": (REFUND + "shipped = 60", "shipped"),
    "an alias of an argument": ('due = total\nawait ctx.step("s", act, total, compensate=lambda: undo(due))\ndue -= 60', "due"),
    "a field of an argument": ('await ctx.step("s", act, order, compensate=lambda: order.refund())\norder.shipped = 60', "order"),
    "a receiver": ('await ctx.step("s", act, compensate=order.refund)\norder.shipped = 60', "self"),
    "a partial": ('await ctx.step("s", act, compensate=functools.partial(refund, 0, order))\norder.shipped = 60', "order"),
    "a plain object": ('await ctx.step("s", act, compensate=lambda: undo(plain.shipped))\nplain.shipped = 60', "plain"),
    "a helper": (
        'def due(): return order.shipped\nawait ctx.step("s", act, compensate=lambda: undo((order.id, due())))\norder.shipped = 60',
        "order",
    ),
    "an earlier object of a loop": (
        'for it in order, Order():\n    await ctx.step("s", act, it, compensate=lambda: it.refund())\norder.shipped = 60',
        "it",
    ),
}
RESTORED = f"""
if not ctx.restored:
    {REFUND}
await ctx.checkpoint(True)
await ctx.sleep("1h")
if not undone and not ctx.restored:
    raise RuntimeError("restart")
shipped = 60
"""

Load = Callable[[str], Any]


@pytest.fixture
def load(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> Load:
    def load(body: str) -> Any:
        source = HEAD + indent(dedent(body) + '\nawait ctx.sleep("1h")\nraise rekindle.TerminalError("sold out")\n', "    ")
        return release(monkeypatch, tmp_path, source)

    return load


@pytest.mark.parametrize(("body", "undone"), RIGHT.values(), ids=RIGHT)
def test_it_gets_the_values_of_its_step(load: Load, body: str, undone: list[Any]) -> None:
    module = load(body)
    with pytest.raises(rekindle.SessionFailed, match="sold out"):
        testing.run(module.job)
    assert module.undone == undone


def test_each_call_of_a_gather_undoes_its_own_argument(load: Load) -> None:
    module = load('await asyncio.gather(*(ctx.step("s", act, seat, compensate=lambda: undo(seat)) for seat in "abc"))')
    with pytest.raises(rekindle.SessionFailed, match="sold out"):
        testing.run(module.job)
    assert sorted(module.undone) == ["a", "b", "c"]


@pytest.mark.parametrize(("body", "variable"), STALE.values(), ids=STALE)
def test_another_changed_value_pauses(load: Load, body: str, variable: str) -> None:
    module = load(body)
    with pytest.raises(testing.Nondeterminism, match=f'uses `{variable}.*compensate_with="recorded".*compensate_with="live"'):
        testing.run(module.job)
    assert module.undone == []


def test_the_pause_names_both_values_without_credentials(load: Load) -> None:
    module = load('await ctx.step("s", act, compensate=lambda: undo(total))\ntotal = "sk-0123456789abcdefgh"')
    with pytest.raises(testing.Nondeterminism, match=r'uses `total`.*\(it was 100, and is "\*\*\*"\)'):
        testing.run(module.job)


def test_a_variable_that_a_restored_role_may_have_assigned_pauses(load: Load) -> None:
    module = load(RESTORED)
    with pytest.raises(testing.Nondeterminism, match="uses `shipped`, which may have changed since that step: "):
        testing.run(module.job)
    assert module.undone == []
