"""Values that differ between two processes or releases, although the role does the same."""

import dataclasses
from collections.abc import Callable
from typing import Any

import pytest
from helpers.releases import edit

from rekindle import codecs
from rekindle.codecs import exact
from rekindle.worker.values import change_records, mutations
from tools.cluster import TIMEOUT

Outcome = Callable[..., tuple[Any, list[str]]]

HEAD = """
import datetime, functools, uuid, pydantic
from dataclasses import dataclass, field
"""
GENERATED = """
@dataclass(frozen=True)
class Line:
    id: uuid.UUID = field(default_factory=uuid.uuid4)
@dataclass
class Audit:
    at: datetime.datetime = field(default_factory=datetime.datetime.now)
class Order(pydantic.BaseModel):
    lines: list[Line]
    id: str = pydantic.Field(default_factory=lambda: uuid.uuid4().hex)
    audit: Audit = pydantic.Field(default_factory=Audit)

@app.workflow
async def job(ctx, order: Order):
    orders = [order, await ctx.signal("more", Order), await ctx.signal("more", Order)]
    first = await ctx.step("save", repr, orders)
    await ctx.signal("go")
    return first == repr(orders) and len({order.id for order in orders})
"""
CACHED = """
RATES = {}
class Gateway:
    def __init__(self, account):
        self.account, self.calls = account, 0
@functools.cache
def gateway():
    return Gateway("main")
@rekindle.step(name="rate", varies=["rates"])
def look_up(rates, gateway, key):
    gateway.calls += 1
    return rates.setdefault(key, gateway.calls)

@app.workflow
async def job(ctx):
    rates = [await look_up(RATES, gateway(), key) for key in "ab"]
    await ctx.signal("go")
    return rates
"""
PRICES = """
PRICES = {}
def bill(prices):
    return prices["tea"]

@app.workflow
async def job(ctx):
    PRICES.setdefault("tea", 1000)
    paid = await ctx.step("charge", bill, PRICES)
    await ctx.signal("go")
    return paid
"""
CART = """
@dataclass
class Cart:
    items: list = field(default_factory=list)
    total: int = 0
def fill(cart):
    cart.items.append("tea")
    cart.total += 5

@app.workflow
async def job(ctx):
    cart = Cart()
    await ctx.step("fill", fill, cart)
    await ctx.step("fill", fill, cart)
    await ctx.signal("go")
    return vars(cart)
"""
FULL = {"items": ["tea", "tea"], "total": 10}


@pytest.fixture
def outcome(roll_out: Any) -> Outcome:
    """Returns the result after an edit, and the steps that are listed as changed."""

    def outcome(source: str, *arguments: Any) -> tuple[Any, list[str]]:
        handle, _ = roll_out(HEAD + source.replace("@app.workflow", '@app.workflow(on_change="report")'), *arguments)
        return handle.result(TIMEOUT, or_paused=True), [step.name for step in handle.status().orphaned_steps]

    return outcome


pytestmark = pytest.mark.filterwarnings("ignore::rekindle.OrphanedStepsWarning")


def test_generated_defaults_of_inputs_and_signals_keep_their_values(outcome: Outcome) -> None:
    assert outcome(GENERATED, {}, {"lines": [{}] * 300}, [("more", {"lines": [{}]})] * 2) == (3, [])


@pytest.mark.parametrize("decorator", ["cache", "lru_cache"])
def test_a_declared_cache_and_a_cached_client_are_state_of_the_process(outcome: Outcome, decorator: str) -> None:
    source = edit(CACHED, {"functools.cache": f"functools.{decorator}"})
    assert outcome(source, {'Gateway("main")\n': 'Gateway("main")\ngateway().calls = 7\n'}) == ([1, 2], [])


def test_the_settings_of_a_cached_client_are_compared(outcome: Outcome) -> None:
    assert outcome(CACHED, {'"main"': '"other"'}) == ([1, 2], ["rate"])


def test_a_global_table_that_is_filled_on_first_use_is_compared(outcome: Outcome) -> None:
    assert outcome(PRICES, {"1000": "1500"}) == (1000, ["charge"])


@pytest.mark.parametrize(("alias", "listed"), [("Cart = Basket\n", []), ("", ["fill"])])
def test_a_renamed_class_is_equal_if_an_alias_keeps_its_name(outcome: Outcome, alias: str, listed: list[str]) -> None:
    assert outcome(CART, {"Cart": "Basket", "def fill": f"{alias}def fill"}) == (FULL, listed)


def test_a_changed_object_may_gain_fields(outcome: Outcome) -> None:
    changes = {"    items:": "    notes: list = field(default_factory=list)\n    items:", "= 0": "= 0\n    tax: int = 1"}
    assert outcome(CART, changes) == (FULL | {"notes": [], "tax": 1}, [])


@pytest.mark.parametrize("is_shared", [False, True])
@pytest.mark.parametrize("fields", ["notes open done", "done open", "done"])
def test_a_change_goes_to_the_field_with_its_name(fields: str, is_shared: bool) -> None:
    def make(names: list[str]) -> Any:
        return dataclasses.make_dataclass("Cart", names)(*([] for _ in names))

    old, new = make(["open", "done"]), make(fields.split())
    watch = mutations.watch((print, None, old), [])
    old.done.append("tea")
    _, body = codecs.join(change_records.wrap(exact.encode(None), watch.changes(is_shared), is_shared))
    change_records.repeat((print, None, new), change_records.unwrap(body)[2], is_shared, {})
    assert vars(new) == {name: ["tea"] * (name == "done") for name in fields.split()}
    # This is how release 0.4.0 reads the record.
    _, _, (change,), _ = exact.decode(exact.EXACT, body.partition(b"\n")[2])
    assert len(change) == 6
