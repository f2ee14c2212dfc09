"""Two references to one object in a step's result or a checkpoint stay one object."""

import collections
import dataclasses
import json
import operator
import random
import sys
import types
from typing import Any, NamedTuple

import attrs
import numpy
import pydantic
import pytest

import rekindle
from rekindle import codecs, masking, testing
from rekindle.codecs import envelope, exact


@dataclasses.dataclass
class Customer:
    discount: int = 0


@dataclasses.dataclass
class Order:
    customer: Any


@dataclasses.dataclass(frozen=True, slots=True)
class Frozen:
    customer: Any


@attrs.frozen
class Slotted:
    customer: Any


class Model(pydantic.BaseModel, extra="allow"):
    customer: Any = None
    _private: Any = None


class Row(NamedTuple):
    customer: Any


class Lines(list):
    def __setitem__(self, at, item):
        raise TypeError("read-only")


def with_private(customer):
    (model := Model())._private = customer
    return model


def reordered(customer):
    (table := collections.OrderedDict(customer=customer, other=[])).move_to_end("customer")
    return table


def copied(value, **options):
    return exact.decode(*codecs.join(exact.encode_shared(value, **options)))


FIELD, FIRST, KEY = operator.attrgetter("customer"), operator.itemgetter(0), operator.itemgetter("customer")
HOLDERS = {
    "dataclass": (Order, FIELD),
    "slots": (Frozen, FIELD),
    "attrs": (Slotted, FIELD),
    "model": (lambda it: Model(customer=it), FIELD),
    "extra field": (lambda it: Model(payer=it), operator.attrgetter("payer")),
    "private attribute": (with_private, operator.attrgetter("_private")),
    "namespace": (lambda it: types.SimpleNamespace(customer=it), FIELD),
    "named tuple": (Row, FIELD),
    "nested tuples": (lambda it: ((it,), 1), lambda it: it[0][0]),
    "list": (lambda it: [it], FIRST),
    "subclass": (lambda it: Lines([it]), FIRST),
    "deque": (lambda it: collections.deque([it], 3), FIRST),
    "dict": (lambda it: {"id": 1, "customer": it}, KEY),
    "dict with numbers": (lambda it: {0: it}, FIRST),
    "defaultdict": (lambda it: collections.defaultdict(list, customer=it), KEY),
    "ordered dict": (reordered, KEY),
}


@pytest.mark.parametrize("count", [3, 40])
@pytest.mark.parametrize(("hold", "read"), HOLDERS.values(), ids=HOLDERS)
def test_holders_keep_their_common_object(hold, read, count):
    customers = Customer(), Customer()
    value = [hold(customers[number % 2]) for number in range(count)]
    copy = copied(value, tables=True)
    assert (copy, type(copy[0])) == (value, type(value[0]))
    assert [read(it) is read(copy[0]) for it in copy] == [number % 2 == 0 for number in range(count)]


@pytest.mark.parametrize("make", [list, dict, set, bytearray, Model, lambda: Slotted(1), lambda: numpy.zeros(2)])
def test_any_object_that_can_change_is_shared(make):
    common = make()
    copy = copied({"a": common, "b": [common], "c": make()})
    assert copy["a"] is copy["b"][0] is not copy["c"]


def identities(value, numbers):
    parts = [value.customer] if type(value) is Order else value.values() if type(value) is dict else value
    number = None if type(value) is tuple else numbers.setdefault(id(value), len(numbers))
    return [number, *(identities(it, numbers) for it in parts)]


@pytest.mark.parametrize("seed", range(30))
def test_a_random_graph_keeps_its_shape(seed):
    draw, nodes = random.Random(seed), [[], {}]
    for _ in range(8):
        parts = draw.choices(nodes, k=draw.choice([1, 2, 3, 33 if len(nodes) < 4 else 2]))
        nodes.append(draw.choice([parts, tuple(parts), Order(parts[0]), {str(at): it for at, it in enumerate(parts)}]))
    assert identities(copied(nodes, tables=True), {}) == identities(nodes, {})


def test_a_value_without_shared_objects_is_stored_as_before():
    pair = (1, "a")
    for value in ({"a": [1], "b": [1]}, [Order(pair), Order(pair)]):
        assert codecs.join(exact.encode_shared(value)) == codecs.join(exact.encode(value))


def test_an_earlier_release_reads_copies():
    """It calls the function that a placeholder names."""
    common = [1]
    document, _ = envelope.split(codecs.join(exact.encode_shared([common, common]))[1])
    kind, name, arguments = json.loads(document)[envelope.TAG]
    assert (kind, name, operator.getitem(*arguments)) == ("call", "operator:getitem", [[1], [1]])


def test_a_removed_field_leaves_the_other_references_shared(monkeypatch):
    common = Customer()
    stored = codecs.join(exact.encode_shared([Frozen(common), common, common]))
    monkeypatch.setattr(sys.modules[__name__], "Frozen", dataclasses.make_dataclass("Frozen", [], slots=True))
    _, first, second = exact.decode(*stored)
    assert first is second


def test_the_mask_of_a_numeric_secret_finds_nothing_in_the_numbers(monkeypatch):
    monkeypatch.setattr(masking, "NUMERIC_SECRETS", ("123456",))
    value = [{"id": -91234567, "price": 0.1234567}] * 2
    stored = codecs.join(exact.encode_shared(value))
    assert (b"123456" in stored[1], exact.decode(*stored)) == (False, value)


def test_a_value_that_contains_itself_is_refused():
    (loop := []).append(loop)
    with pytest.raises(rekindle.PayloadError, match="contains itself"):
        exact.encode_shared(loop)


def load_orders(count):
    customer = Customer()
    return [Order(customer) for _ in range(count)]


@pytest.mark.parametrize("count", [3, 40])
def test_a_discount_reaches_all_orders_of_a_result(count):
    async def main(ctx):
        orders = await ctx.step("load", load_orders, count)
        orders[0].customer.discount = 10
        await ctx.sleep("1h")
        return await ctx.step("charge", int, 100 - orders[1].customer.discount)

    assert testing.run(rekindle.App("orders").workflow(main)) == 90


def test_a_discount_reaches_all_orders_of_a_checkpoint():
    async def main(ctx):
        orders = ctx.restored or load_orders(2)
        await ctx.checkpoint(orders)
        await ctx.sleep("1h")
        if not ctx.restored:
            raise RuntimeError("restart")
        orders[0].customer.discount = 10
        return 100 - orders[1].customer.discount

    assert testing.run(rekindle.App("orders").workflow(checkpoint_every=1)(main)) == 90


def test_a_replay_keeps_the_references_between_the_items_that_a_step_has_added():
    async def main(ctx):
        orders = []
        await ctx.step("load", lambda: orders.extend(load_orders(2)))
        await ctx.sleep("1h")
        return await ctx.step("report", bool, orders[0].customer is orders[1].customer)

    assert testing.run(rekindle.App("orders").workflow(main)) is True
