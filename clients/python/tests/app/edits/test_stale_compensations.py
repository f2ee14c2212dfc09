"""Without a declaration, a compensation gets the variables of its loop's pass, and pauses if another of its values has changed."""

from collections.abc import Callable
from pathlib import Path
from textwrap import dedent, indent
from typing import Any

import pytest
from helpers.releases import release

import rekindle
from rekindle import testing
from rekindle.worker.steps import snapshots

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
    "a loop's variable that the step does not use": (SEATS + 'await ctx.step("s", act, compensate=lambda: undo(seat))', ["b", "a"]),
    "two loops with one variable": (2 * (SEATS + 'await ctx.step("s", act, seat, compensate=lambda: undo(seat))\n'), ["b", "a"] * 2),
    "a loop's variable whose name is used again": (
        SEATS + 'await ctx.step("s", act, seat, compensate=lambda: undo(seat))\nseat = await ctx.step("t", act)\nseat += "!"',
        ["b", "a"],
    ),
    "a loop's variable that its `else` clears": (
        SEATS + 'await ctx.step("s", act, seat, compensate=lambda: undo(seat))\nelse:\n    seat = None',
        ["b", "a"],
    ),
    "nested loops": (
        SEATS + 'for row, _ in enumerate("xy"):\n        await ctx.step("s", act, (seat, row), compensate=lambda: undo(f"{seat}{row}"))',
        ["b1", "b0", "a1", "a0"],
    ),
    "a variable of each pass": (SEATS + 'code = seat.upper()\n    await ctx.step("s", act, code, compensate=lambda: undo(code))', ["B", "A"]),
    "a variable that a pass computes in stages": (
        SEATS + 'code = seat\n    code += "!"\n    await ctx.step("s", act, code, compensate=lambda: undo(code))',
        ["b!", "a!"],
    ),
    "a `while` loop": (
        'seats = ["b", "a"]\nwhile seats:\n    seat = seats.pop()\n    await ctx.step("s", act, seat, compensate=lambda: undo(seat))',
        ["b", "a"],
    ),
    "a function from before the loop": ("def free(): undo(seat)\n" + SEATS + 'await ctx.step("s", act, seat, compensate=free)', ["b", "a"]),
    "a helper's parameter": (
        'async def book(seat): await ctx.step("s", act, seat, compensate=lambda: undo(seat))\n' + SEATS + "await book(seat)\nseat = None",
        ["b", "a"],
    ),
    "an equal value": ('await ctx.step("s", act, total, compensate=lambda: undo(total))\ntotal = 50 + 50 + shipped', [100]),
    "a new object with the same field": (
        'await ctx.step("s", act, order, compensate=lambda: undo(order.id))\norder = dataclasses.replace(order, shipped=60)',
        ["o1"],
    ),
    "the result": ('booking = await ctx.step("s", act, 1, compensate=lambda: undo(booking))', ["receipt 1"]),
    "another field of the result": ('made = await ctx.step("s", Order, compensate=lambda: undo(made.id))\nmade.shipped = 60', ["o1"]),
    "two results in one variable": (
        'it = await ctx.step("s", act, 1, compensate=lambda: undo(it))\nit = await ctx.step("t", act, 2, compensate=lambda: undo(it))',
        ["receipt 2", "receipt 1"],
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
CHARGE = 'await ctx.step("s", act, total, compensate=lambda: undo(total))\n'
STALE = {
    "a variable that the step has used": (CHARGE + "total -= 30", "total"),
    "a variable of the step's closure": ('await ctx.step("s", lambda: act(total), compensate=lambda: undo(total))\ntotal = 70', "total"),
    "a variable that a later loop updates": (CHARGE + "for part in 10, 20:\n    total = 100 - part", "total"),
    "a variable that a function updates": ("def lower():\n    nonlocal total\n    total -= 30\n" + CHARGE + "lower()", "total"),
    "a loop's variable that its pass updates": ("for total in [100]:\n    " + CHARGE + "    total -= 30", "total"),
    "a loop's variable that its pass replaces": ("for total in [100]:\n    " + CHARGE + "    total = 70", "total"),
    "a loop's last value that is updated afterwards": ("for total in [100]:\n    " + CHARGE + "if shipped: total = 0\ntotal = total - 30", "total"),
    "a variable that a loop carries": (SEATS + "total = total - 30\n    " + CHARGE, "total"),
    "a variable of a loop that is updated afterwards": (SEATS + "total = 100\n    " + CHARGE + "    break\ntotal -= 30", "total"),
    "a variable that changes before the call begins": ("call = " + CHARGE[6:] + "total = 70\nawait asyncio.gather(call)", "total"),
    "another connection": (
        'lock = threading.Lock()\nawait ctx.step("s", lambda: lock.locked(), compensate=lambda: undo(lock))\nlock = threading.Lock()',
        "lock",
    ),
    "an updated result": ('paid = await ctx.step("s", int, 100, compensate=lambda: undo(paid))\npaid -= 30', "paid"),
    "a cleared result": ('paid = await ctx.step("s", int, 100, compensate=lambda: undo(paid))\npaid = None', "paid"),
    "a field of the result": ('made = await ctx.step("s", Order, compensate=lambda: undo(made.total))\nmade.total -= 30', "made"),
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


@pytest.mark.parametrize(("reading", "undone"), [("recorded", 100), ("live", 70)])
def test_a_declaration_decides_for_a_variable_that_the_step_has_used(load: Load, reading: str, undone: int) -> None:
    module = load(CHARGE.replace("))", f"), compensate_with={reading!r})") + "total -= 30")
    with pytest.raises(rekindle.SessionFailed, match="sold out"):
        testing.run(module.job)
    assert module.undone == [undone]


def test_a_step_that_release_0_9_has_recorded_keeps_what_it_has_used(load: Load, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(snapshots, "_loading", lambda run: "1f")
    module = load(CHARGE + "total -= 30")
    with pytest.raises(rekindle.SessionFailed, match="sold out"):
        testing.run(module.job)
    assert module.undone == [100]


def test_the_pause_names_both_values_without_credentials(load: Load) -> None:
    module = load('await ctx.step("s", act, compensate=lambda: undo(total))\ntotal = "sk-0123456789abcdefgh"')
    with pytest.raises(testing.Nondeterminism, match=r'uses `total`.*\(it was 100, and is "\*\*\*"\)'):
        testing.run(module.job)


@pytest.mark.parametrize(
    "branches", ["if order: STEP\n    else: total = 0", "match 1:\n        case 1: STEP\n        case _: total = 0"], ids=["if", "match"]
)
def test_a_restored_role_cannot_have_taken_the_other_branch(load: Load, branches: str) -> None:
    module = load(RESTORED.replace(REFUND, branches.replace("STEP", CHARGE.strip())))
    with pytest.raises(rekindle.SessionFailed, match="sold out"):
        testing.run(module.job)
    assert module.undone == [100]


@pytest.mark.parametrize("step", [REFUND, CHARGE.replace("total", "shipped")], ids=["unused", "used"])
def test_a_variable_that_a_restored_role_may_have_assigned_pauses(load: Load, step: str) -> None:
    module = load(RESTORED.replace(REFUND, step))
    with pytest.raises(testing.Nondeterminism, match="uses `shipped`, which may have changed since that step: "):
        testing.run(module.job)
    assert module.undone == []
