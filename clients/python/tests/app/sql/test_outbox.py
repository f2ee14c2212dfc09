"""`sql.start_in`, the relay and pruning."""

import asyncio
import uuid

import pytest
from sqlalchemy.ext.asyncio import AsyncSession
from sqlalchemy.orm import Session

import rekindle
from rekindle import sql
from rekindle.sql import delivery
from rekindle.sql.backlog import Backlog
from rekindle.sql.cluster import Cluster
from rekindle.sql.keys import Key
from tools.cluster import TIMEOUT, until

APP = """
import rekindle

app = rekindle.App("outbox", processes=1)

@app.workflow
async def echo(ctx, value):
    return value
"""
UNSENT = "SELECT session FROM rekindle_outbox WHERE sent_ms IS NULL ORDER BY position"
EXPIRE_CLAIMS = "UPDATE rekindle_outbox SET due_ms = 0, in_doubt_ms = in_doubt_ms - 1000"


@pytest.fixture(scope="module", autouse=True)
def deployed(shared_cluster, tmp_path_factory):
    (path := tmp_path_factory.mktemp("outbox") / "echo.py").write_text(APP)
    shared_cluster.deploy(path)


def start(db, input=None, workflow="outbox", **options):
    with db.plain.begin() as connection:
        return sql.start_in(connection, workflow, input, **options)


def exists(client, id):
    return asyncio.run(Cluster(client).find(id)) is not None


def test_only_a_committed_transaction_starts_its_session(db, cluster, client):
    def place():
        with sql.relay(db.engine, client), Session(db.engine) as session:
            dropped = sql.start_in(session, "outbox", 1)
            session.rollback()
            kept = sql.start_in(session, "outbox", 2, labels={"shop": "a"})
            session.commit()
            until(lambda: not db.query(UNSENT))
        return dropped, kept

    async def place_async():
        async with rekindle.AsyncClient(cluster.endpoints, timeout=TIMEOUT) as own, sql.relay(db.engine, own):
            async with db.engine.connect() as connection:
                dropped = await sql.start_in(connection, "outbox", 1)
            async with AsyncSession(db.engine) as session, session.begin() as transaction:
                kept = await sql.start_in(transaction, "outbox", 2, labels={"shop": "a"})
            await asyncio.to_thread(until, lambda: not db.query(UNSENT))
        return dropped, kept

    dropped, kept = db.wait(place_async() if db.is_async else place())
    handle = client.session(kept)
    assert (handle.result(TIMEOUT), handle.status().labels, exists(client, dropped)) == (2, {"shop": "a"}, False)


def test_a_second_relay_does_not_overtake_one_that_has_stalled(db, client, monkeypatch):
    monkeypatch.setattr(delivery, "CLAIM_MS", 3_600_000)
    first = start(db, key="a")
    with db.plain.begin() as connection:
        delivery._claim(connection, Backlog())
    second, other = start(db, key="a"), start(db, key="b")
    asyncio.run(delivery.deliver(db.engine, Cluster(client), Backlog()))
    assert [exists(client, id) for id in (first, second, other)] == [False, False, True]
    db.query(EXPIRE_CLAIMS)
    assert db.wait(sql.flush(db.engine, client)) == 0
    assert [it.id for it in client.list("outbox") if it.id in (first, second)] == [second, first]


def test_a_refused_start_stays_and_holds_back_only_its_key(db, client, caplog):
    refused, behind, _ = start(db, workflow="not-deployed", key="a"), start(db, key="a"), start(db)
    assert (db.wait(sql.flush(db.engine, client)), db.query(UNSENT)) == (2, [refused, behind])
    assert f"`{refused}` stays in the outbox: UnknownApp" in caplog.text
    with pytest.raises(rekindle.InvalidRequest, match="at most 256 bytes"):
        start(db, id="x" * 257)


def test_a_caller_that_retries_after_the_cluster_has_forgotten_starts_nothing(db, client):
    handle = client.session(start(db, 1))
    db.wait(sql.flush(db.engine, client))
    handle.result(TIMEOUT)
    handle.delete()
    start(db, 1, id=handle.id)
    start(db, 2, id=handle.id, reuse="existing")
    with pytest.raises(rekindle.InputMismatch):
        start(db, 2, id=handle.id)
    assert (db.wait(sql.flush(db.engine, client)), exists(client, handle.id)) == (0, False)


def test_a_relay_that_retries_after_keep_does_not_guess(db, client, caplog, monkeypatch):
    monkeypatch.setattr(delivery, "CLAIM_MS", 3_600_000)
    known, forgotten = start(db, keep="1s"), start(db, keep="1s")
    with db.plain.begin() as connection:
        delivery._claim(connection, Backlog())
    client.start("outbox", id=known)
    db.query(EXPIRE_CLAIMS)
    db.wait(sql.flush(db.engine, client))
    assert (db.query(UNSENT), exists(client, forgotten)) == ([forgotten], False)
    assert "may have started the session" in caplog.text
    db.query("UPDATE rekindle_outbox SET in_doubt_ms = NULL")
    until(lambda: db.wait(sql.flush(db.engine, client)) == 0)
    assert exists(client, forgotten)


def test_pruning_keeps_the_rows_of_unfinished_sessions(db, client):
    live, finished = start(db, delay="1h"), start(db)
    db.wait(sql.flush(db.engine, client))
    client.session(finished).result(TIMEOUT)
    unsent = start(db)
    with db.plain.begin() as connection:
        for session in (live, finished, str(uuid.uuid4())):
            Key(session, "step", session, 1).claim(connection)
    assert db.wait(sql.prune(db.engine, client)) == 0
    assert db.wait(sql.prune(db.engine, client, older_than=0)) == 3
    assert db.query("SELECT session FROM rekindle_steps") == [live]
    assert set(db.query("SELECT session FROM rekindle_outbox")) == {live, unsent}


def test_an_id_of_another_workflow_is_refused(db):
    id = start(db, workflow="shop.fulfil")
    with pytest.raises(rekindle.SessionExists, match="belongs to a start of `shop.fulfil`"):
        start(db, workflow="shop.refund", id=id)
    assert start(db, workflow="shop", id=id) == id


def test_reuse_replaces_a_finished_session_once(db, client):
    id = start(db, 1)
    for value in (2, 3):
        db.wait(sql.flush(db.engine, client))
        assert client.session(id).result(TIMEOUT) == value - 1
        start(db, value, id=id, reuse="finished")
    db.wait(sql.flush(db.engine, client))
    assert client.session(id).result(TIMEOUT) == 3
    started = asyncio.run(Cluster(client).find(id)).started_ms
    # The relay has died before it marked the row, a moment or an hour ago.
    for age_ms in (1000, 3_600_000):
        db.query(f"""
            UPDATE rekindle_outbox SET sent_ms = NULL, due_ms = 0, in_doubt_ms = written_ms - {age_ms}
            WHERE position = (SELECT max(position) FROM rekindle_outbox)
        """)
        assert (db.wait(sql.flush(db.engine, client)), asyncio.run(Cluster(client).find(id)).started_ms) == (0, started)


def test_a_start_that_meets_another_session_says_so(db, client, caplog):
    waiting, direct = start(db, 1, delay="1h"), client.start("outbox", 1).id
    start(db, 1, id=waiting, reuse="finished")
    start(db, 2, id=direct)
    assert db.wait(sql.flush(db.engine, client)) == 1
    first, dropped, kept = db.query("SELECT error FROM rekindle_outbox ORDER BY position")
    assert (first, dropped) == (None, "dropped: a session with this id has not finished")
    assert "exists with another input" in kept
    assert f"`{waiting}` is dropped" in caplog.text and f"`{direct}` stays in the outbox" in caplog.text


def test_a_damaged_row_holds_back_no_other(db, client):
    damaged = [start(db) for _ in range(3)]
    for id, length in zip(damaged, (0, 5, 8), strict=True):
        db.query(f"UPDATE rekindle_outbox SET request = substr(request, 1, {length}) WHERE session = '{id}'")
    for _ in range(2):
        start(db, key="a")
    assert (db.wait(sql.flush(db.engine, client)), db.query(UNSENT)) == (3, damaged)
    assert all("is damaged" in it for it in db.query("SELECT error FROM rekindle_outbox WHERE sent_ms IS NULL"))


def test_a_relay_leaves_the_rows_that_its_token_may_not_start_to_the_others(db, client, monkeypatch):
    class Foreign(Cluster):
        async def start(self, request):
            raise rekindle.Forbidden("the token is for another app")

    monkeypatch.setattr("rekindle.sql.backlog._FORBIDDEN_BACKOFF_MS", 3_600_000)
    id, backlog = start(db), Backlog()
    db.query("UPDATE rekindle_outbox SET attempts = 20")
    assert [asyncio.run(delivery.deliver(db.engine, Foreign(client), backlog)) for _ in range(2)] == [True, False]
    asyncio.run(delivery.deliver(db.engine, Cluster(client), Backlog()))
    assert exists(client, id)
