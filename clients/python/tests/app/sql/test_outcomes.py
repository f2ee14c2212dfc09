"""What a transactional step tells its role agrees with the database."""

import contextlib
import sqlite3
import sys
import threading
import uuid

import pytest
import sqlalchemy as sa
from sqlalchemy.ext.asyncio import async_sessionmaker
from sqlalchemy.orm import Session, sessionmaker

import rekindle
from rekindle import sql, testing
from rekindle.sql.keys import Key
from tools.cluster import TIMEOUT

AMOUNTS = "SELECT amount FROM entries"
on_sqlite = pytest.mark.parametrize("db", ["sqlite"], indirect=True)
on_postgres = pytest.mark.parametrize(
    "db", [pytest.param(f"postgresql+{it}", marks=pytest.mark.slow) for it in ("psycopg", "psycopg2", "asyncpg")], indirect=True
)


def book(handle):
    handle.execute(sa.text("INSERT INTO entries VALUES (5)"))
    return "booked"


def told(step, replay=None, **options):
    """The step's result, or the name of its error."""

    async def role(ctx):
        try:
            return await step()
        except Exception as error:
            return type(error).__name__

    return testing.run(rekindle.App("books", max_restarts=0, **options).workflow(role), replay=replay)


def in_turn(*engines):
    return lambda: engines[rekindle.step_attempt() - 1]


def losing_replies(engine):
    commit = engine.dialect.do_commit

    def lose_reply(connection):
        commit(connection)
        raise ConnectionResetError

    engine.dialect.do_commit = lose_reply
    return engine


@on_postgres
def test_a_read_only_server_after_a_lost_reply_proves_nothing(db):
    standby = db.other_engine("SET TRANSACTION READ ONLY")
    step = db.transaction(book, in_turn(losing_replies(db.other_engine()), standby, db.engine))
    assert (told(step), db.query(AMOUNTS)) == ("booked", [5])


@pytest.mark.slow
@pytest.mark.parametrize("db", ["postgresql+psycopg"], indirect=True)
def test_a_pooled_connection_to_a_standby_is_replaced(db):
    db.query("SET default_transaction_read_only = on")
    assert (told(db.transaction(book, db.plain)), db.query(AMOUNTS)) == ("booked", [5])


@on_postgres
@pytest.mark.parametrize("timeout", ["statement_timeout", "lock_timeout"])
def test_a_timeout_behind_a_late_worker_proves_nothing(db, timeout):
    def engine():
        if rekindle.step_attempt() > 1:
            late.commit()
            return db.engine
        key = Key(rekindle.idempotency_key(), "book", "test", 0)
        key.claim(late)
        key.store(late, book(late))
        return db.other_engine(f"SET LOCAL {timeout} = 20")

    with db.plain.connect() as late:
        assert (told(db.transaction(book, engine)), db.query(AMOUNTS)) == ("booked", [5])


def test_a_setup_error_is_raised_at_once_unless_an_attempt_may_have_committed(db):
    no_table = db.engine.execution_options(schema_translate_map={None: "absent"})
    for broken in (no_table, db.other_engine(database="/absent/db")):
        assert told(db.transaction(book, in_turn(broken))) in ("OperationalError", "ProgrammingError", "InvalidCatalogNameError")
        assert told(db.transaction(book, in_turn(losing_replies(db.other_engine()), broken))) == "OutcomeUnknown"
    assert db.query(AMOUNTS) == [5, 5]


@on_sqlite
def test_an_ordinary_step_around_a_transaction_is_left_in_doubt_too(db):
    inner = db.transaction(book, losing_replies(db.other_engine()))

    def outer():
        with contextlib.suppress(ConnectionError):
            inner()

    assert [told(rekindle.step(retry=retry)(outer)) for retry in (None, 2)] == ["OutcomeUnknown"] * 2


@pytest.mark.parametrize(("retry", "attempts"), [(None, [1]), (2, [1, 2])])
def test_a_network_error_of_the_function_follows_its_retry_option(db, retry, attempts):
    def call_provider(_connection):
        seen[rekindle.step_attempt()] = True
        raise ConnectionRefusedError

    seen = {}
    assert (told(db.transaction(call_provider, retry=retry), replay=False), list(seen)) == ("ConnectionRefusedError", attempts)


@on_sqlite
def test_a_thread_that_has_timed_out_does_not_commit_after_the_failure(db):
    has_failed, has_ended, slow = threading.Event(), threading.Event(), db.other_engine()
    sa.event.listen(slow, "connect", lambda *_: has_failed.wait(TIMEOUT))
    sa.event.listen(slow, "checkin", lambda *_: has_ended.set())

    def only_when_slow(connection):
        return book(connection) if connection.engine is slow else 1 / 0

    step = db.transaction(only_when_slow, in_turn(slow, *[db.engine] * 30), timeout=0.3)
    assert told(step, cancel_grace=0.1) == "ZeroDivisionError"
    has_failed.set()
    assert (has_ended.wait(TIMEOUT), db.query(AMOUNTS)) == (True, [])


def test_a_function_that_sends_commit_and_then_raises_has_not_failed(db):
    def careless(connection):
        book(connection)
        connection.exec_driver_sql("COMMIT")
        raise ValueError

    assert (told(db.transaction(careless, retry=2)), db.query(AMOUNTS)) == ("OutcomeUnknown", [5])


@on_postgres
def test_a_constraint_that_fails_at_the_commit_is_a_failure(db):
    db.query("ALTER TABLE entries ADD UNIQUE (amount) INITIALLY DEFERRED")
    assert [told(db.transaction(book)) for _ in range(2)] == ["booked", "IntegrityError"]


@on_postgres
def test_the_function_may_take_the_role_and_schema_of_a_tenant(db):
    tenant = f"tenant_{uuid.uuid4().hex}"
    db.query(f"""
        CREATE ROLE {tenant}; CREATE SCHEMA AUTHORIZATION {tenant}; SET LOCAL ROLE {tenant};
        CREATE TABLE entries (amount INTEGER); CREATE TABLE audit (name TEXT);
        CREATE FUNCTION audit() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN INSERT INTO audit VALUES (user); RETURN NULL; END';
        CREATE CONSTRAINT TRIGGER audit AFTER INSERT ON entries INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION audit()
    """)

    def as_tenant(connection, scope):
        connection.exec_driver_sql(f"SET {scope} ROLE {tenant}")
        connection.exec_driver_sql(f"SET {scope} search_path = {tenant}")
        return book(connection.execution_options(schema_translate_map={None: tenant}))

    for step, scope in [(db.transaction(as_tenant), "LOCAL"), (sql.transaction(db.plain)(as_tenant), "SESSION")]:
        with testing.step_context():
            assert db.wait(step(scope)) == db.wait(step(scope)) == "booked"
    assert (db.query(f"SELECT name FROM {tenant}.audit"), db.query(AMOUNTS)) == ([tenant] * 2, [])


@on_postgres
def test_a_uuid_of_the_driver_is_a_result(db):
    def create(connection):
        return connection.execute(sa.text("SELECT gen_random_uuid() AS id").columns(id=sa.Uuid)).one()

    with testing.step_context():
        first, repeated = (db.wait(db.transaction(create)()).id for _ in range(2))
    assert isinstance(first, uuid.UUID) and (first, type(first)) == (repeated, type(repeated))


def routed_to(db, engine):
    class Routing(Session):
        def get_bind(self, mapper=None, **options):
            return getattr(engine, "sync_engine", engine)

    return async_sessionmaker(db.engine, sync_session_class=Routing) if db.is_async else sessionmaker(db.engine, class_=Routing)


def test_a_session_that_routes_to_its_own_engine_commits_only_with_the_step(db):
    def fail_once(session):
        book(session)
        session.commit()
        return 1 // (rekindle.step_attempt() - 1)

    assert (told(db.transaction(fail_once, routed_to(db, db.engine), retry=2)), db.query(AMOUNTS)) == (1, [5])


@pytest.mark.parametrize("options", [{}, {"isolation_level": "AUTOCOMMIT"}])
def test_a_session_may_only_read_on_another_connection(db, options):
    def count(session):
        return session.scalar(sa.text("SELECT count(*) FROM entries"))

    sessions = routed_to(db, db.plain.execution_options(**options))
    assert [told(db.transaction(it, sessions)) for it in (book, count)] == ["UsageError", 0]
    assert db.query("INSERT INTO entries VALUES (1) RETURNING amount") == [1]


class IgnoresCommit(sqlite3.Connection):
    """What `autocommit=True` does from Python 3.12 on."""

    commit = rollback = lambda self: None


@on_sqlite
@pytest.mark.parametrize("emits_begin", [False, True])
@pytest.mark.parametrize("context", [testing.step_context, contextlib.nullcontext])
def test_the_autocommit_mode_of_sqlite_is_refused(db, emits_begin, context):
    arguments = {"autocommit": True} if sys.version_info >= (3, 12) else {"factory": IgnoresCommit, "isolation_level": None}
    engine = sa.create_engine(db.url, connect_args=arguments, poolclass=sa.NullPool)
    if emits_begin:
        sa.event.listen(engine, "begin", lambda connection: connection.exec_driver_sql("BEGIN"))
    with context(), pytest.raises(rekindle.UsageError, match="autocommit"):
        db.transaction(book, engine)()
    assert db.query(AMOUNTS) == []
