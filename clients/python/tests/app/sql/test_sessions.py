"""What the listeners and the other connections of an ORM session see of a transactional step."""

import contextlib

import pytest
import sqlalchemy as sa
from sqlalchemy.ext.asyncio import async_sessionmaker
from sqlalchemy.orm import DeclarativeBase, Session, mapped_column, sessionmaker

import rekindle
from rekindle import testing

AMOUNTS = "SELECT amount FROM entries"


class Base(DeclarativeBase):
    pass


class Entry(Base):
    __tablename__ = "entries"
    amount = mapped_column(sa.Integer, primary_key=True)


def factory(db, cls=Session, **listeners):
    own = type("Own", (cls,), {})
    for event, listener in listeners.items():
        sa.event.listen(own, event, listener)
    return async_sessionmaker(db.engine, sync_session_class=own) if db.is_async else sessionmaker(db.engine, class_=own)


@pytest.mark.parametrize("commits", [False, True])
def test_after_commit_runs_once_when_other_connections_see_the_changes(db, commits):
    def book(session):
        sa.event.listen(session, "after_commit", lambda _: seen.append(db.query(AMOUNTS)))
        with session.begin_nested():
            session.add(Entry(amount=4))
        session.add(Entry(amount=5))
        if commits:
            session.commit()

    seen = []
    sessions = factory(
        db,
        before_commit=lambda session: session.info.update(new=list(session.new)),
        after_commit=lambda session: seen.append([it.amount for it in session.info["new"] if it in session]),
        after_transaction_end=lambda session, ended: ended.parent or seen.append("end"),
    )
    with testing.step_context():
        for _ in range(2):
            db.wait(db.transaction(book, sessions)())
    assert seen == [[5], [4, 5], "end"]


def test_each_commit_publishes_what_was_collected_for_it(db):
    def book(session):
        for amount in (1, 2):
            session.add(Entry(amount=amount))
            session.commit()

    def collect(session):
        session.info["new"] = session.collected = [it.amount for it in session.new]

    def publish(session):
        seen.append((session.info.pop("new"), session.collected, db.query(AMOUNTS)))
        session.collected = None

    seen = []
    db.wait(db.transaction(book, factory(db, before_commit=collect, after_commit=publish))())
    assert seen == [([1], [1], [1, 2]), ([2], [2], [1, 2])]


@pytest.mark.parametrize(
    ("script", "calls"),
    [
        ("a commit b commit", [["a", "b"]]),
        ("a commit b rollback", [["a"]]),
        ("a commit b rollback c", [["a"], ["c"]]),
        ("a commit b commit c rollback d commit e commit", [["a", "b"], ["d", "e"]]),
    ],
)
def test_each_committed_job_is_enqueued_once(db, script, calls):
    def book(session):
        for number, word in enumerate(script.split(), 1):
            if word in ("commit", "rollback"):
                getattr(session, word)()
            else:
                session.execute(sa.insert(Entry).values(amount=number))
                session.info.setdefault("jobs", []).append(word)

    def enqueue(session):
        seen.append(list(session.info["jobs"]))
        session.info["jobs"].clear()

    seen = []
    db.wait(db.transaction(book, factory(db, after_commit=enqueue, after_rollback=lambda it: it.info["jobs"].clear()))())
    assert seen == calls


def test_a_session_may_hold_frozen_settings(db):
    def book(session):
        for tenant in ("acme", "other"):
            session.info["settings"] = sa.util.immutabledict(tenant=tenant)
            session.execute(sa.insert(Entry).values(amount=len(tenant)))
            session.commit()

    seen = []
    db.wait(db.transaction(book, factory(db, after_commit=lambda it: seen.append(it.info["settings"]["tenant"])))())
    assert (seen, db.query(AMOUNTS)) == (["acme", "other"], [4, 5])


@pytest.mark.parametrize("finish", [lambda: 1 / 0, lambda: bytes(5 << 20)], ids=["raises", "result too large"])
def test_after_commit_does_not_run_if_the_step_rolls_back(db, finish):
    def book(session):
        session.add(Entry(amount=5))
        session.commit()
        return finish()

    seen = []
    sessions = factory(db, after_commit=lambda _: seen.append("commit"))
    with testing.step_context(), pytest.raises((ZeroDivisionError, rekindle.PayloadError)):
        db.wait(db.transaction(book, sessions)())
    assert (seen, db.query(AMOUNTS)) == ([], [])


def test_a_failing_listener_does_not_fail_a_step_that_has_committed(db, caplog):
    def book(session):
        session.add(Entry(amount=5))

    db.wait(db.transaction(book, factory(db, after_commit=lambda _: 1 / 0))())
    assert db.query(AMOUNTS) == [5]
    assert "`after_commit` listener of transaction `book` failed" in caplog.text


@pytest.mark.slow
@pytest.mark.parametrize("db", [f"postgresql+{it}" for it in ("psycopg", "psycopg2", "asyncpg")], indirect=True)
def test_a_replica_in_autocommit_mode_gets_no_setting_that_a_pooler_could_pass_on(db):
    replica = db.other_engine().execution_options(isolation_level="AUTOCOMMIT")

    class Routing(Session):
        def get_bind(self, mapper=None, **options):
            return getattr(replica, "sync_engine", replica)

    def settings(session):
        with contextlib.suppress(sa.exc.DBAPIError):
            session.execute(sa.text("SELECT * FROM absent"))
        return [session.scalar(sa.text(f"SHOW {it}transaction_read_only")) for it in ("", "default_")]

    assert db.wait(db.transaction(settings, factory(db, Routing))()) == ["on", "off"]
