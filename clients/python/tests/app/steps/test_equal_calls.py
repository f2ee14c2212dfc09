"""Which calls of `ctx.step` count as the same request after a rollback."""

import asyncio
import hashlib
import io
import sqlite3
import threading
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from functools import partial, wraps
from types import SimpleNamespace

import httpx
import pydantic
import pytest

from rekindle import Message, connection_state, editions
from rekindle.worker.steps.requests import Request

TOKEN = "ab" * 16


class Account:
    def __init__(self, owner):
        self._owner, self.lock = owner, threading.Lock()

    def charge(self): ...


@connection_state("connection_id")
class MailClient:
    def __init__(self, host):
        self._host, self.connection_id = host, id(self)


@dataclass
class Bank:
    calls: list = field(default_factory=list)

    def charge(self): ...


class Order(pydantic.BaseModel):
    items: dict = {}


EAST, WEST = Bank(), Bank()
DEVICES = {"a": hashlib.md5(), "b": hashlib.md5()}


def pay(who, cents=1, **more): ...
def repay(who, cents=1): ...


def capturing(value):
    return lambda: pay(value)


def for_tenant(tenant):
    return wraps(pay)(lambda: pay(tenant))


def cyclic(item):
    items = [item]
    items.append(items)
    return items


def request(call, **process):
    run = {"context": object(), "loaded": None, "tokens": (), "role": SimpleNamespace(function=pay), "rules": editions.CURRENT, "memos": {"edition/3": "+0"}} | process
    return Request(SimpleNamespace(run=SimpleNamespace(**run), function=call, arguments=(), keywords={}))


def assert_comparable(one, other, is_equal):
    assert not (one.is_opaque or other.is_opaque)
    assert (one.digest == other.digest) == is_equal


@pytest.mark.parametrize(
    ("one", "other"),
    [
        (partial(pay, "ada", 5), partial(pay, cents=5, who="ada")),
        (partial(pay, "ada"), partial(pay, "ada", 1)),
        (partial(pay, 1, a=1, b=2), partial(pay, 1, b=2, a=1)),
        (Account("ada").charge, Account("ada").charge),
        (capturing({"a": 1, "b": (2,)}), capturing({"b": (2,), "a": 1})),
        (capturing({0, 8, None}), capturing({None, 8, 0})),
        (capturing(Order(items={"a": 1, "b": 2})), capturing(Order(items={"b": 2, "a": 1}))),
        (capturing(Order()), capturing(Order(items={}))),
        (capturing(MailClient("a")), capturing(MailClient("a"))),
        (capturing(cyclic(1)), capturing(cyclic(1))),
        (lambda: pay("ada"), lambda: pay("ada")),
    ],
)
def test_equal_requests(one, other):
    assert_comparable(request(one), request(other), is_equal=True)


@pytest.mark.parametrize(
    ("one", "other"),
    [
        (pay, repay),
        (lambda: pay("ada"), lambda: pay("bob")),
        (lambda: pay(EAST) + pay(WEST), lambda: pay(EAST) - pay(WEST)),
        [lambda who=who: pay(who) for who in ("ada", "bob")],
        (for_tenant("a"), for_tenant("b")),
        (Account("ada").charge, Account("bob").charge),
        (EAST.charge, WEST.charge),
        (partial(pay, 1), partial(pay, True)),
        (capturing([1]), capturing([1, 2])),
        (capturing({"cents": 9, "lock": asyncio.Lock()}), capturing({"cents": 99, "lock": asyncio.Lock()})),
        (capturing(MailClient("a")), capturing(MailClient("b"))),
        (capturing(DEVICES["a"]), capturing(DEVICES["b"])),
        (capturing(io.BytesIO(b"a")), capturing(io.BytesIO(b"b"))),
        (capturing(cyclic(1)), capturing(cyclic(2))),
        [capturing(Message("a", "task", "application/json", body)) for body in (b"1", b"2")],
    ],
)
def test_different_requests(one, other):
    assert_comparable(request(one), request(other), is_equal=False)


@pytest.mark.parametrize(
    "create", [threading.Lock, ThreadPoolExecutor, partial(sqlite3.connect, ":memory:"), httpx.Client]
)
def test_resources_are_ignored(create):
    with create() as one, create() as other:
        assert_comparable(request(capturing([one])), request(capturing([other])), is_equal=True)


def test_the_state_of_the_process_is_ignored():
    def in_new_process():
        ctx, loaded = object(), {"model": hashlib.md5(), "calls": len(EAST.calls)}
        EAST.calls.append("charge")
        return request(partial(EAST.charge, ctx, loaded, loaded["model"]), context=ctx, loaded=loaded)

    assert_comparable(in_new_process(), in_new_process(), is_equal=True)


def test_a_value_that_cannot_be_compared_does_not_hide_its_neighbours():
    one, same, other = (request(capturing([cents, iter("ab")])) for cents in (9, 9, 99))
    assert one.is_opaque and one.digest == same.digest != other.digest


def test_tokens_are_found_anywhere():
    assert request(Account({"to": (f"pay at /api/v1/callbacks/a%3Ab/{TOKEN}.",)}).charge).tokens == {TOKEN}
    assert request(capturing(TOKEN.encode()), tokens=(TOKEN, "cd" * 16)).tokens == {TOKEN}
    assert request(capturing(TOKEN)).tokens == set()
