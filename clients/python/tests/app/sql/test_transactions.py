"""`@sql.transaction`."""

import asyncio
import itertools
from concurrent.futures import ThreadPoolExecutor
from decimal import Decimal

import pytest
import sqlalchemy as sa
from sqlalchemy.ext.asyncio import async_sessionmaker
from sqlalchemy.orm import scoped_session, sessionmaker

import rekindle
from rekindle import sql, testing
from rekindle.sql.keys import Key
from rekindle.worker.transport.link import Link
from tools.cluster import TIMEOUT, until

AMOUNTS = "SELECT amount FROM entries ORDER BY amount"
on_sqlite = pytest.mark.parametrize("db", ["sqlite"], indirect=True)
on_postgres = pytest.mark.parametrize(
    "db", [f"postgresql+{driver}" for driver in ("psycopg", "psycopg2", "asyncpg")], indirect=True
)


def book(handle, amount):
    handle.execute(sa.text("INSERT INTO entries VALUES (:amount)"), {"amount": int(amount)})
    return Decimal(amount)


def reverse(handle, amount):
    book(handle, -amount)


def run(role, **options):
    return testing.run(rekindle.App("books", max_restarts=0).workflow(role), **options)


def test_a_step_and_its_compensation_commit_once_wherever_the_role_crashes(db):
    booking = db.transaction(book, compensate=db.transaction(reverse))

    async def role(ctx):
        raise rekindle.TerminalError(repr([await booking(5), await booking(5)]))

    with pytest.raises(rekindle.SessionFailed, match=r"\[Decimal\('5'\), Decimal\('5'\)\]"):
        run(role, crash="everywhere")
    assert db.query(AMOUNTS) == [-5, -5, 5, 5]


def test_an_orm_session_commits_only_with_the_step(db):
    def careless(session, divisor):
        book(session, 1)
        session.commit()
        book(session, 2)
        session.rollback()
        return book(session, 3 // divisor)

    step = db.transaction(careless, (async_sessionmaker if db.is_async else sessionmaker)(db.engine))
    with pytest.raises(ZeroDivisionError):
        db.wait(step(0))
    with testing.step_context():
        with pytest.raises(ZeroDivisionError):
            db.wait(step(0))
        assert db.query(AMOUNTS) == []
        assert db.wait(step(1)) == db.wait(step(1)) == 3
    assert db.query(AMOUNTS) == [1, 3]


def test_a_mistake_commits_nothing(db):
    def careless(connection, mistake):
        book(connection, 1)
        return mistake(connection)

    mistakes = {
        "must not call `commit`": lambda connection: connection.commit(),
        "closed transaction": lambda connection: connection.rollback(),
        "result cannot be saved": lambda _: object(),
        "calls transaction `book`": lambda _: sql.transaction(db.plain)(book)(2),
    }
    for message, mistake in mistakes.items():
        with testing.step_context(), pytest.raises(Exception, match=message):
            db.wait(db.transaction(careless)(mistake))
    with testing.step_context(), pytest.raises(rekindle.UsageError, match="autocommit"):
        db.wait(db.transaction(book, db.engine.execution_options(isolation_level="AUTOCOMMIT"))(1))
    assert db.query(AMOUNTS) == []


def test_a_commit_whose_reply_is_lost_is_not_repeated(db, monkeypatch):
    commit, calls, booking = db.engine.dialect.do_commit, itertools.count(), db.transaction(book)

    def lose_first_reply(connection):
        commit(connection)
        if next(calls) == 0:
            raise ConnectionResetError

    async def role(ctx):
        return await booking(5)

    monkeypatch.setattr(db.engine.dialect, "do_commit", lose_first_reply)
    assert (run(role), db.query(AMOUNTS), next(calls)) == ("5", [5], 2)


@on_sqlite
def test_an_outage_that_outlasts_the_retries_leaves_the_outcome_unknown(db):
    def unreachable():
        raise ConnectionRefusedError

    async def role(ctx):
        await db.transaction(book, unreachable)(5)

    with pytest.raises(rekindle.SessionPaused, match="OutcomeUnknown: transaction `book` may have committed"):
        run(role)


@on_sqlite
def test_two_calls_inside_one_step_are_refused(db):
    booking = db.transaction(book)

    async def role(ctx):
        await ctx.step("both", lambda: (booking(1), booking(2)))

    with pytest.raises(rekindle.SessionPaused, match="calls transaction `book` twice"):
        run(role)


@on_sqlite
@pytest.mark.parametrize("in_thread", [False, True])
def test_an_async_step_is_told_how_to_await_a_sync_transaction(db, monkeypatch, in_thread):
    warnings = []
    monkeypatch.setattr(Link, "warn", lambda _, text: warnings.append(text))
    booking = db.transaction(book)

    async def outer():
        return int(await asyncio.to_thread(booking, 1) if in_thread else booking(1))

    async def role(ctx):
        return await ctx.step("outer", outer)

    assert (run(role), "asyncio.to_thread" in str(warnings)) == (1, not in_thread)


def test_a_late_worker_cannot_commit_a_step_that_has_failed(db):
    booking = db.transaction(book)

    async def role(ctx):
        with pytest.raises(sa.exc.IntegrityError):
            await booking(0)

    run(role)
    (key,) = db.query("SELECT key FROM rekindle_steps")
    with testing.step_context(key), pytest.raises(rekindle.StepError, match="failed in a later incarnation"):
        db.wait(booking(5))
    assert db.query(AMOUNTS) == []


@pytest.mark.slow
@on_postgres
@pytest.mark.parametrize(("ending", "winner"), [("commit", 1), ("rollback", 2)])
def test_a_repeat_waits_for_the_open_transaction_of_a_late_worker(db, ending, winner):
    def repeat():
        with testing.step_context("key"):
            return db.wait(db.transaction(book)(2))

    late = Key("key", "book", "test", 0)
    with ThreadPoolExecutor() as threads, db.plain.connect() as connection:
        late.claim(connection)
        repeated = threads.submit(repeat)
        until(lambda: db.query("SELECT pid FROM pg_locks WHERE NOT granted"))
        late.store(connection, book(connection, 1))
        getattr(connection, ending)()
    assert (repeated.result(), db.query(AMOUNTS)) == (winner, [winner])


@pytest.mark.slow
@on_postgres
def test_a_lost_connection_is_retried_and_an_error_keeps_the_report_of_the_server(db):
    def disconnect_first(connection):
        if rekindle.step_attempt() == 1:
            connection.exec_driver_sql("SELECT pg_terminate_backend(pg_backend_pid())")
        book(connection, 0)

    async def role(ctx):
        try:
            await db.transaction(disconnect_first)()
        except sa.exc.IntegrityError as error:
            report = error.orig.__cause__ if db.is_async else error.orig.diag
            return [getattr(error.orig, "pgcode", None) or error.orig.sqlstate, report.constraint_name]

    assert run(role) == ["23514", "not_zero"]


APP = """
import os, random
import sqlalchemy as sa
import rekindle
from rekindle import sql

app = rekindle.App("sql-books", on_orphan="pause", processes=1)
engine = sa.create_engine(URL)

@sql.transaction(engine)
def reverse(connection, amount):
    connection.exec_driver_sql(f"INSERT INTO entries VALUES ({-amount})")

@sql.transaction(engine, compensate=reverse)
def book(connection, amount):
    connection.exec_driver_sql(f"INSERT INTO entries VALUES ({amount})")
    return amount

@sa.event.listens_for(engine, "checkin")
def die_after_the_first_commit(*_):
    if not os.path.exists(marker := engine.url.database + ".died"):
        open(marker, "w").close()
        os._exit(1)

@app.workflow(deterministic=False)
async def guess(ctx):
    return await book(random.randrange(1, 10**9))

@app.workflow
async def order(ctx):
    await book(5)
    await ctx.signal("end")
"""


@pytest.mark.slow
@on_sqlite
def test_rollbacks_rewinds_and_forks_leave_the_rows_of_one_run_each(db, cluster, client, tmp_path):
    (tmp_path / "code").mkdir()
    (path := tmp_path / "code" / "books.py").write_text(APP.replace("URL", repr(db.url)))
    cluster.deploy(path)
    kept = client.start("sql-books.guess").result(TIMEOUT, or_paused=True)
    lost, *later = db.query("SELECT amount FROM entries")
    assert later == [-lost, kept]

    db.query("DELETE FROM entries")
    handle = client.start("sql-books.order")
    for number in (1, 2, 3):
        until(lambda number=number: [it.number for it in handle.status().questions] == [number])
        assert db.query(AMOUNTS) == [-5] * (number - 1) + [5] * number
        if number < 3:
            handle.rewind("order", step="book")
    fork = handle.fork(f"{handle.id}-fork", "order", step="book")
    until(lambda: fork.status().questions)
    assert sum(db.query(AMOUNTS)) == 10


@on_sqlite
def test_rows_are_results_and_arguments(db):
    def read(handle, *_rows):
        query = sa.select(sa.literal(Decimal(2)).label("price"), sa.func.count())
        return handle.execute(query).one(), handle.execute(query).mappings().one()

    reading = db.transaction(read)

    async def role(ctx):
        row, mapping = await reading(*await reading())
        return row.price == mapping["price"] == 2 and row == (2, 1) and row._asdict() == dict(mapping)

    assert run(role, crash="everywhere") is True


@on_sqlite
def test_a_scoped_session_is_refused_with_the_remedy(db):
    with pytest.raises(rekindle.UsageError, match="session_factory"):
        db.wait(db.transaction(book, scoped_session(sessionmaker(db.engine)))(1))
