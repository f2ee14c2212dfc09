"""What a replay does to an object whose attributes describe its connection."""

import dataclasses
import queue
import threading

import pydantic
import pytest
from helpers.journals import write_edition

import rekindle
from rekindle import codecs, testing
from rekindle.codecs import exact
from rekindle.worker.transport.link import Link
from rekindle.worker.values import change_records, holders, mutations
from tools.cluster import TIMEOUT, until


class Books:
    def __init__(self, tenant="public"):
        self.wire, self.total, self._tenant, self._seen, self.__count = queue.SimpleQueue(), 0, tenant, [], 0

    def book(self, tenant):
        """Returns whether the connection had to switch."""
        switches, self._tenant = tenant != self._tenant, tenant
        self._seen.append(tenant)
        self.total += 10
        self.__count += 1
        return switches

    def state(self):
        return [self.total, self._tenant, self._seen, self.__count]


@rekindle.connection_state("_tenant", "_seen")
class Declared(Books):
    pass


@rekindle.connection_state()
class AllData(Books):
    pass


class Cart(Books):
    def __init__(self):
        super().__init__()
        self.wire = threading.Lock()


class Pooled(Cart):
    def __init__(self):
        super().__init__()
        self.pool = {"main": queue.SimpleQueue()}


def record(books, is_whole):
    watch = mutations.watch((books.book, None), [], record if is_whole else None)
    books.book("acme")
    return codecs.join(change_records.wrap(exact.encode(None), watch.changes(False), False))[1]


def replay(body, books):
    return change_records.repeat((books.book, None), change_records.unwrap(body)[2], False, {})


@pytest.mark.parametrize(
    ("recorded", "replayed", "is_whole", "state", "is_complete"),
    [
        (Books, Books, False, [20, "public", [], 0], False),
        *((old, Declared, is_whole, [20, "public", [], 2], None) for old in (Books, Declared) for is_whole in (False, True)),
        *((AllData, AllData, is_whole, [20, "acme", ["acme", "acme"], 2], True) for is_whole in (False, True)),
    ],
)
def test_a_replay_restores_the_data_and_not_the_state_of_the_connection(recorded, replayed, is_whole, state, is_complete):
    first, fresh = recorded(), replayed()
    bodies = [record(first, is_whole) for _ in range(2)]
    results = [replay(body, fresh) for body in bodies]
    assert fresh.state() == state
    assert is_complete is None or results == [is_complete] * 2


@pytest.mark.parametrize(("cls", "state"), [(Cart, [10, "acme", ["acme"], 1]), (Pooled, [10, "public", [], 0])])
def test_a_lock_is_not_a_connection(cls, state):
    fresh = cls()
    assert (replay(record(cls(), False), fresh), fresh.state()) == (cls is Cart, state)


class Counter:
    def __init__(self):
        self._lock, self._cents = threading.Lock(), 0

    def book(self, _):
        self._cents += 100


def test_a_record_of_release_0_7_restores_the_data_beside_a_lock(monkeypatch):
    with monkeypatch.context() as release:
        release.setattr(holders, "has_only_locks", lambda _: False)
        body = record(Counter(), False)
    assert replay(body, fresh := Counter()) and fresh._cents == 100


def test_the_session_shows_a_skipped_change_that_its_first_run_did_not(cluster, monkeypatch):
    write_edition(monkeypatch, 2)
    app = rekindle.App("skipped-change", evict_after=0.01)

    @app.workflow
    async def main(ctx):
        await ctx.step("book", Books().book, "acme")
        await ctx.signal("first")
        await ctx.step("between", int)
        await ctx.signal("second")

    with app.serve(endpoints=cluster.endpoints) as client:
        handle = client.start(main)
        until(lambda: handle.status().status == "waiting")
        handle.send("first")
        until(lambda: (info := handle.status()).status == "waiting" and "second" in str(info.questions))
        handle.send("second")
        handle.result(TIMEOUT)
        assert sum("does not repeat that change" in line.text for line in handle.logs()) == 1
    assert "step `book` changed an object that holds a connection" in cluster.cli("session", "show", handle.id).stdout


@pytest.mark.parametrize("is_whole", [False, True])
def test_a_declared_attribute_stays_out_of_the_record(is_whole):
    body = record(Declared(), is_whole)
    assert b"acme" not in body and replay(body, Declared())


@rekindle.connection_state("tenant")
@dataclasses.dataclass(slots=True)
class Record:
    tenant: str = "public"
    total: int = 0


@rekindle.connection_state("tenant")
class Model(pydantic.BaseModel):
    tenant: str = "public"
    total: int = 0


def switch(client):
    switches, client.tenant = client.tenant != "acme", "acme"
    client.total += 10
    return switches


@pytest.fixture
def run(monkeypatch):
    """Returns a workflow's result and its warnings. `fail_once` has the role replayed."""
    warnings = []
    monkeypatch.setattr(Link, "warn", lambda _, text: warnings.append(text))

    def run(edition, workflow):
        write_edition(monkeypatch, edition)
        return play(workflow), warnings

    return run


def play(workflow):
    app, failures = rekindle.App("books"), []

    def fail_once():
        if not failures:
            failures.append(1)
            raise RuntimeError("restart")

    @app.workflow
    async def main(ctx):
        return await workflow(ctx, fail_once)

    return testing.run(main, replay=False)


@pytest.mark.parametrize("edition", [2, 3])
@pytest.mark.parametrize("cls", [Record, Model])
def test_a_declared_field_is_neither_restored_nor_compared(run, edition, cls):
    async def workflow(ctx, fail_once):
        client = cls()
        switches = [await ctx.step("switch", switch, client) for _ in range(2)]
        fail_once()
        return [*switches, await ctx.step("switch", switch, client), client.total]

    assert run(edition, workflow) == ([True, False, True, 30], [])


@pytest.mark.parametrize(
    ("edition", "cls", "switches", "warning"),
    [
        (1, Books, True, "does not repeat that change"),
        (2, Declared, True, None),
        (3, Declared, True, None),
    ],
)
def test_only_an_undeclared_class_gets_a_warning(run, edition, cls, switches, warning):
    async def workflow(ctx, fail_once):
        books = cls()
        await ctx.step("book", books.book, "acme")
        fail_once()
        return [await ctx.step("book", books.book, "acme"), books.total]

    result, warnings = run(edition, workflow)
    assert result == [switches, 20]
    assert any(warning in it and "connection_state" in it for it in warnings) if warning else not warnings


@pytest.mark.parametrize("misuse", [lambda: rekindle.connection_state(Books), lambda: rekindle.connection_state("a")(switch)])
def test_a_wrong_declaration_is_refused(misuse):
    with pytest.raises(rekindle.UsageError, match="connection_state"):
        misuse()
