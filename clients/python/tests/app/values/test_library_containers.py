"""A step's change to what a library keeps in memory is repeated, or pauses the first run. A client of a file or a server never pauses it."""

import dbm.dumb
import functools
import os
import shelve
import sqlite3
import sys
import types

import httpx
import multidict
import pytest
import requests

import rekindle
from rekindle import masking, testing

LIBRARY = '''
import attrs, collections.abc, dataclasses, functools, os, threading, uuid

class Table(collections.abc.MutableMapping):
    def __init__(self): self._lock, self._rows, self._writes = threading.Lock(), {}, 0
    def __getitem__(self, key): return self._rows[key]
    def __setitem__(self, key, value): self._rows[key] = value; self._writes += 1
    def __delitem__(self, key): self._rows = {its: it for its, it in self._rows.items() if its != key}
    def __iter__(self): return iter(self._rows)
    def __len__(self): return len(self._rows)
    @functools.cached_property
    def view(self): return self._rows.keys()

class Directory(Table):
    """It caches what it has stored in a file."""
    def __init__(self, path): super().__init__(); self._path = path
    def __setitem__(self, key, value): super().__setitem__(key, object())

class Remote(Table):
    """It connects when it is first used."""
    def __setitem__(self, key, value): self._connection = threading.local(); super().__setitem__(key, object())

@attrs.define(eq=False)
class Invoice:
    cents: int = 0
    lines: list = attrs.Factory(list)
    link: str = ""
    def add(self, cents): self.cents += cents; self.lines.append(cents)

@dataclasses.dataclass
class Statistics:
    last: str

@attrs.define
class Service:
    """Like a client that is generated from an OpenAPI description."""
    base_url: str = ""
    token: str = attrs.Factory(lambda: uuid.uuid4().hex)
    headers: dict = attrs.Factory(lambda: {"id": uuid.uuid4().hex})
    statistics: Statistics = attrs.Factory(lambda: Statistics(uuid.uuid4().hex))
    connection: object = None
    def refresh(self): self.token = self.headers["Authorization"] = self.statistics.last = "refreshed"
    def connect(self): self.refresh(); self.connection = threading.local()
    def close(self): self.connection = None
'''


@pytest.fixture
def library(monkeypatch):
    """A module that is not the app's."""
    module = types.ModuleType("tables_library")
    module.__file__ = os.path.join(os.path.dirname(pytest.__path__[0]), "tables_library.py")
    monkeypatch.setitem(sys.modules, module.__name__, module)
    exec(LIBRARY, vars(module))
    return module


def run(body):
    return testing.run(rekindle.App("libraries").workflow(body))


def after_a_replay(make, change, read):
    async def main(ctx):
        value = make()
        await ctx.step("change", lambda: change(value) and None)
        await ctx.sleep("1h")
        return await ctx.step("report", lambda seen: seen, read(value))

    return run(main)


def put(table):
    table["tea"] = 30


def filled(table):
    table.update(milk=5, tea=1)
    return table


class Cart:
    def __init__(self, lines):
        self.lines = lines

    def add(self):
        if "tea" not in self.lines:
            put(self.lines)


@pytest.mark.parametrize("cls", [multidict.MultiDict, multidict.CIMultiDict])
def test_a_replay_repeats_a_change_to_a_multidict(cls):
    assert after_a_replay(lambda: cls(tea=1), lambda it: it.add("tea", 30), lambda it: it.getall("tea")) == [1, 30]


def test_a_replay_repeats_a_change_to_any_container_of_data(library):
    assert after_a_replay(library.Table, put, dict) == {"tea": 30}
    assert after_a_replay(lambda: filled(library.Table()), lambda it: it.pop("tea"), dict) == {"milk": 5}
    assert after_a_replay(lambda: Cart(library.Table()), Cart.add, lambda it: dict(it.lines)) == {"tea": 30}


def test_a_step_may_read_a_container(library):
    assert after_a_replay(lambda: filled(library.Table()), lambda it: it.view, len) == 2


@pytest.mark.parametrize("make", [httpx.Cookies, requests.cookies.RequestsCookieJar])
def test_a_new_cookie_pauses_the_first_run(make):
    with pytest.raises(testing.Nondeterminism, match="cannot be encoded"):
        after_a_replay(make, lambda it: it.set("session", "1"), len)


def database(path=":memory:"):
    connection = sqlite3.connect(path, check_same_thread=False, isolation_level=None)
    connection.row_factory = lambda cursor, row: {"first": row[0]}
    connection.execute("CREATE TABLE IF NOT EXISTS lines (cents)")
    return connection


def insert(target):
    getattr(target, "lines", target).execute("INSERT INTO lines VALUES (30)")


def total(connection):
    return connection.execute("SELECT total(cents) FROM lines").fetchone()["first"]


@pytest.mark.parametrize("make", [database, lambda: database().cursor(), lambda: Cart(database())], ids=["connection", "cursor", "attribute"])
def test_a_change_to_a_database_in_memory_pauses_the_first_run(make):
    with pytest.raises(testing.Nondeterminism, match="SQLite database that is only in memory"):
        after_a_replay(make, insert, bool)


def test_a_step_may_read_a_database_in_memory():
    assert after_a_replay(database, total, total) == 0


def test_a_step_may_change_a_database_in_a_file(tmp_path):
    assert after_a_replay(lambda: database(tmp_path / "db"), insert, total) == 30


def test_a_step_may_change_what_belongs_to_the_process(library):
    assert after_a_replay(functools.cache(database), insert, total) == 30
    tables = {"lines": library.Table()}
    assert after_a_replay(lambda: tables["lines"], put, lambda it: it._writes) == 1


class Api(Cart):
    def __init__(self, lines):
        super().__init__(lines)
        self.http = httpx.Client(verify=False)


def test_a_client_never_pauses_the_session(library, tmp_path):
    clients = [
        (lambda: library.Directory(str(tmp_path)), put),
        (library.Remote, put),
        (lambda: shelve.Shelf(dbm.dumb.open(str(tmp_path / "shelf"))), put),
        (requests.Session, lambda it: it.cookies.set("session", "1")),
        (lambda: Api(httpx.Cookies()), lambda it: it.lines.set("session", "1")),
        (lambda: Api(database()), insert),
    ]
    assert [after_a_replay(make, change, lambda _: "done") for make, change in clients] == ["done"] * len(clients)


def read(invoice):
    return [invoice.cents, invoice.lines]


def test_a_replay_repeats_a_change_to_an_attrs_object(library):
    assert after_a_replay(library.Invoice, lambda it: it.add(30), read) == [30, [30]]
    assert after_a_replay(lambda: library.Invoice(lines=[library.Invoice()]), lambda it: it.lines[0].add(30), lambda it: read(it.lines[0])) == [30, [30]]
    assert after_a_replay(lambda: Cart(library.Invoice()), lambda it: it.lines.add(30), lambda it: read(it.lines)) == [30, [30]]


@pytest.mark.parametrize("wrap", [lambda it: types.SimpleNamespace(lines=[it]), lambda it: Cart([it])], ids=["namespace", "holder"])
def test_a_replay_repeats_what_the_step_itself_changes_in_an_attrs_object_with_an_address(library, wrap):
    async def main(ctx):
        owner = wrap(invoice := library.Invoice(link="https://shop.example/1"))
        owner.first = invoice if type(owner) is Cart else None

        def pay_first():
            owner.lines[0].cents = 30

        await ctx.step("first", pay_first)
        await ctx.step("pay", lambda it: it.lines.append(30), invoice)
        await ctx.sleep("1h")
        return await ctx.step("report", read, invoice)

    assert run(main) == [30, [30]]


def test_an_attrs_client_is_left_alone(library, monkeypatch):
    monkeypatch.setattr(masking, "_DECLARED", ["made-up-token"])
    service = library.Service
    clients = [
        (service, service.connect),
        (lambda: service(connection=sys.stdin), service.close),
        (lambda: service("https://shop.example"), service.refresh),
        (lambda: service("https://shop.example"), lambda it: it.refresh()),
        (lambda: service("https://shop.example"), lambda it: it.token and it.refresh()),
        (service, lambda it: setattr(it, "token", "made-up-token")),
    ]
    for make, change in clients:
        assert after_a_replay(make, change, lambda it: [len(it.token), len(it.headers), len(it.statistics.last)]) == [32, 1, 32]
    assert after_a_replay(lambda: Api(service()), lambda it: it.lines.refresh(), lambda it: len(it.lines.token)) == 32


def test_data_that_an_attrs_client_also_holds_is_repeated(library):
    def make():
        return [service := library.Service("https://shop.example", headers={}), service.headers, service]

    assert after_a_replay(make, lambda it: put(it[1]), lambda it: it[1]) == {"tea": 30}


@pytest.mark.parametrize(("changed", "pauses"), [(None, False), ("link", False), ("cents", True)])
def test_a_compensation_compares_the_fields_of_an_attrs_result(library, changed, pauses):
    undone = []

    async def main(ctx):
        invoice = await ctx.step("bill", library.Invoice, 30, compensate=lambda: undone.append(invoice.cents))
        if changed:
            setattr(invoice, changed, 5)
        raise rekindle.TerminalError("sold out")

    with pytest.raises(testing.Nondeterminism if pauses else rekindle.SessionFailed, match="uses `invoice`" if pauses else "sold out"):
        run(main)
    assert undone == [30] * (not pauses)
