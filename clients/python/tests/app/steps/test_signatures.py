"""Signatures depend on values alone. Journals store them, so their digests must not change."""

import asyncio
import dataclasses
import threading
from datetime import date
from decimal import Decimal
from functools import partial
from types import SimpleNamespace
from unittest.mock import Mock

import pydantic
import pytest
import rekindle
from rekindle import editions
from rekindle.worker.replay.memos import Memos
from rekindle.worker.replay.tasks import Tasks
from rekindle.worker.steps import signatures
from rekindle.worker.transport.introspection import Answer

CACHE = {}


class Gateway:
    def __init__(self, account, lock=None):
        self._account, self.lock, self.calls = account, lock, 0

    def charge(self): ...


GATEWAYS = [Gateway("a"), Gateway("b")]


def sign(function, *arguments, varies=(), **keywords):
    run = SimpleNamespace(rules=editions.EARLIER, context=object(), loaded=None, pauses_on_change=False, memos=Memos(Mock(), {}))
    run.role, run.tasks = SimpleNamespace(function=sign), SimpleNamespace(is_concurrent=False)
    call = SimpleNamespace(run=run, function=function, arguments=arguments, keywords=keywords)
    call.varies, call.is_declared, call.is_untracked = varies, False, False
    return signatures.of_step(call, {})


def differences(one, other):
    """The names of the entries that only one has in that form, with a `?` if they are optional."""
    entries = set(map(tuple, one["arguments"])) ^ set(map(tuple, other["arguments"]))
    return sorted({name + "?" * optional for name, _, optional in entries})


def pay(order, currency="EUR", **notes): ...


def dataclass(**fields):
    return dataclasses.make_dataclass("Line", [(name, int, default) for name, default in fields.items()])


def model(**fields):
    return pydantic.create_model("Line", **{name: (int, default) for name, default in fields.items()})


def test_the_digests_are_those_that_journals_have():
    order = {"lines": [dataclass(price=0)(5)], "tags": {"a", "b"}, "due": date(2030, 1, 2), 7: (Decimal("1.5"), b"x")}
    assert sign(pay, order, note={"a": [1, None]}) == {
        "version": "py1",
        "arguments": [
            ["order", 104974908943590, False],
            ["order.price", 33032882355645, False],
            ["currency", 105011270893743, True],
            ["note", 40399809312092, False],
        ],
        "code": 243902481771113,
    }


def test_it_does_not_matter_how_a_value_is_passed_or_ordered():
    expected = sign(pay, {"a": {1, 9}, "b": 2})
    assert sign(pay, currency="EUR", order={"b": 2, "a": {9, 1}}) == expected
    assert sign(partial(pay, {"a": {1, 9}, "b": 2}), "EUR") == expected


@pytest.mark.parametrize("define", [dataclass, model])
def test_each_field_has_its_entry_and_a_default_is_optional(define):
    before = sign(pay, [define(price=0)(price=5)])
    assert differences(before, sign(pay, [define(price=0)(price=6)])) == ["order.price"]
    assert differences(before, sign(pay, [define(price=0, tax=0)(price=5)])) == ["order.tax?"]
    assert differences(before, sign(pay, [define(price=0, tax=0)(price=5, tax=1)])) == ["order.tax"]
    assert differences(before, sign(pay, [define(price=0, tax=0)(price=5, tax=1)], varies=("order.tax",))) == []


def test_receivers_and_captured_values_count():
    class Account:
        def __init__(self, owner):
            self.owner = owner

        def charge(self): ...

    def closure(amount):
        return lambda: pay(amount)

    assert differences(sign(Account("ann").charge), sign(Account("bob").charge)) == ["self.owner?"]
    assert differences(sign(closure(1)), sign(closure(2))) == ["amount?"]
    assert sign(lambda: pay("fee"))["code"] != sign(lambda: pay("goods"))["code"]


@pytest.mark.parametrize("gateways", [GATEWAYS, [Gateway(it, threading.Lock()) for it in "ab"]], ids=["global", "locked"])
def test_a_service_counts_by_what_it_was_created_with(gateways):
    before = [sign(it.charge) for it in gateways]
    assert differences(*before) == ["self._account?"]
    gateways[0].calls += 1
    gateways.reverse()
    assert [sign(it.charge) for it in gateways] == before[::-1]


def test_state_of_the_process_and_unreadable_values_make_a_call_opaque(monkeypatch):
    before = sign(CACHE.get, "key")
    monkeypatch.setitem(CACHE, "key", 1)
    assert sign(CACHE.get, "key") == before and before["opaque"]
    assert sign(pay, threading.Lock())["opaque"]
    cycle = []
    cycle.append(cycle)
    assert sign(pay, cycle)["opaque"]


@pytest.mark.parametrize(("kind", "has_raced"), [(asyncio.Future, True), (Answer, False)])
def test_a_task_whose_thread_has_just_ended_still_races(kind, has_raced):
    async def wait(future):
        await future

    async def main():
        future = kind()
        task = asyncio.create_task(wait(future))
        await asyncio.sleep(0)
        future.set_result(None)
        return Tasks(link=None).waits_for_process(task)

    assert asyncio.run(main()) == has_raced


@pytest.mark.parametrize("varies", ["body", [1]])
def test_varies_must_be_a_list_of_names(varies):
    with pytest.raises(rekindle.UsageError, match="`varies`"):
        rekindle.step(varies=varies)(lambda body: None)
