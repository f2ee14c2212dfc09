"""The choice of the outbox rows that are sent next."""

import pytest
import sqlalchemy as sa

import rekindle
from rekindle import sql
from rekindle.sql import delivery
from rekindle.sql.backlog import Backlog

pytestmark = pytest.mark.parametrize("db", ["sqlite", pytest.param("postgresql+psycopg", marks=pytest.mark.slow)], indirect=True)


def fill(db, workflow, count, key):
    """`key` is an SQL expression of the row's number `n`."""
    with db.plain.begin() as connection:
        model = sql.start_in(connection, workflow)
    db.query(f"""
        INSERT INTO rekindle_outbox (session, key, request, keep_ms, written_ms, due_ms, attempts)
        WITH RECURSIVE numbers(n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM numbers WHERE n < {count})
        SELECT '{workflow}-' || n, {key}, request, keep_ms, written_ms, 0, 0
        FROM numbers, rekindle_outbox WHERE session = '{model}' ORDER BY n
    """)
    db.query(f"DELETE FROM rekindle_outbox WHERE session = '{model}'")


def claim(db, backlog):
    """The sessions of the next batch, and about how many rows the database has read for it."""
    with db.plain.begin() as connection:
        ticks = []
        if connection.dialect.name == "sqlite":
            connection.connection.driver_connection.set_progress_handler(lambda: ticks.append(1), 10)
            count = ticks.__len__
        else:
            query = "SELECT seq_tup_read + idx_tup_fetch FROM pg_stat_xact_user_tables WHERE relname = 'rekindle_outbox'"

            def count():
                return connection.scalar(sa.text(query))

        before = count()
        backlog.peek(connection)
        return [row.session for row in delivery._claim(connection, backlog)], count() - before


@pytest.mark.parametrize("statistics", ["none", "old", "current"])
@pytest.mark.parametrize("error", [None, rekindle.UnknownApp("")])
def test_the_rows_of_a_long_key_are_not_read(db, statistics, error):
    if statistics == "old":
        fill(db, "sent", 1000, "NULL")
        db.query("UPDATE rekindle_outbox SET sent_ms = 1")
        db.query("ANALYZE rekindle_outbox")
    fill(db, "long", 10_000, "'a'")
    fill(db, "other", 3, "'b' || nullif(n, 3)")
    if statistics == "current":
        db.query("ANALYZE rekindle_outbox")
    backlog = Backlog()
    backlog.note("long", error)
    sessions, rows_read = claim(db, backlog)
    assert sessions == ["long-1", "other-1", "other-2", "other-3"]
    assert rows_read < 2000


@pytest.mark.parametrize("key", ["NULL", "'key' || n", "'key' || (n / 2)"])
def test_the_rows_of_a_refused_workflow_go_last(db, key):
    fill(db, "refused", 1000, key)
    fill(db, "other", 2, "'z' || nullif(n, 2)")
    backlog = Backlog()
    backlog.note("refused", rekindle.UnknownApp(""))
    assert {"refused-1", "other-1", "other-2"} <= set(claim(db, backlog)[0])


def test_keys_take_turns(db):
    fill(db, "many", 899, "'key' || (n / 3)")
    backlog = Backlog()
    for _ in range(5):
        claim(db, backlog)
        db.query("UPDATE rekindle_outbox SET sent_ms = 1 WHERE attempts > 0")
    assert db.query("SELECT count(DISTINCT key) FROM rekindle_outbox WHERE sent_ms = 1") == [300]


def test_a_key_is_found_behind_many_that_wait(db):
    fill(db, "waiting", 1199, "'key' || (n / 2)")
    db.query("UPDATE rekindle_outbox SET due_ms = 1e15 WHERE position IN (SELECT min(position) FROM rekindle_outbox GROUP BY key)")
    fill(db, "other", 1, "'z'")
    assert claim(db, Backlog())[0] == ["other-1"]
