"""Values that are too large for the log, on a real cluster."""

import hashlib
import json
import random
import shutil
from pathlib import Path

import httpx
import pytest
from helpers import APPS

import rekindle
from rekindle.testing import run
from tools.cluster import TIMEOUT, Cluster, Dev, until

APP = APPS / "large" / "large.py"
SIZE = 5 << 20
DATA = random.Random(1).randbytes(SIZE)
TEXT = DATA.hex()[:SIZE]


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    directory = tmp_path_factory.mktemp("cluster")
    with Cluster(directory, nodes=1, blobs=directory / "blobs") as cluster:
        cluster.deploy(APP)
        variant = Path(shutil.copytree(APP.parent, directory / "durable")) / APP.name
        variant.write_text(APP.read_text().replace('App("large"', 'App("durable", durable_messages=True'))
        cluster.deploy(variant)
        yield cluster


@pytest.fixture(scope="module")
def client(cluster):
    with cluster.client() as client:
        yield client


def blobs(cluster, pattern="*", containing=b""):
    """Lists the store, from which the agent may be deleting."""
    while True:
        try:
            files = cluster.blobs.glob(f"*-apps/*/{pattern}")
            return [file for file in files if not containing or containing in file.read_bytes()[:1000]]
        except FileNotFoundError:
            continue


def delete(cluster, handle):
    handle.delete()
    until(lambda: not blobs(cluster))


def expected(echo, rounds):
    return {"echo": echo, "data": hashlib.sha256(DATA).hexdigest(), "weights": [rounds]}


@pytest.mark.parametrize("app", ["large", "durable"])
@pytest.mark.slow
def test_values_come_back_equal_after_the_loss_of_the_agent_and_are_deleted(cluster, client, tmp_path, app):
    handle = client.start(app, {"directory": tmp_path, "size": SIZE, "rounds": 3, "text": TEXT})
    assert next(handle.outputs()) == DATA
    # Only the last of the trainer's checkpoints stays.
    until(lambda: len(blobs(cluster, "journal-*", containing=b'"calls"')) == 1)
    cluster.restart_agent()
    handle.signal("person", "note", TEXT[::-1])
    # The peer changed each array in place and crashed once, so the retained messages must have stayed as they were.
    assert handle.result(TIMEOUT, or_paused=True) == expected(TEXT + TEXT[::-1], 3)
    assert (tmp_path / "crashed").exists() and (tmp_path / "fetches").read_text() == "x"
    assert handle.status().input["text"] == TEXT and list(handle.outputs()) == [DATA]
    delete(cluster, handle)


@pytest.mark.slow
def test_a_value_stays_as_long_as_a_finished_session_refers_to_it(cluster, client):
    def family():
        parent = client.start("trips.bulky", SIZE)
        assert parent.result(TIMEOUT) == SIZE + 1
        [child] = client.list(labels={"parent": parent.id})
        return parent, client.session(child.id)

    cluster.deploy(APPS / "forks" / "trips.py")
    parent, deleted_child = family()
    deleted_parent, child = family()
    deleted_child.delete()
    deleted_parent.delete()
    until(lambda: len(blobs(cluster, "journal-*")) == 1)
    assert len(child.status().input) == SIZE
    fork = parent.fork(step="measure")
    parent.delete()
    assert fork.result(TIMEOUT) == SIZE + 1
    fork.delete()
    delete(cluster, child)


def test_a_damaged_value_pauses_its_session_until_it_is_repaired(cluster, client, tmp_path):
    handle = client.start("large", {"directory": tmp_path, "size": SIZE})
    until(lambda: handle.status() == "waiting")
    [outcome] = blobs(cluster, "journal-*")
    intact = outcome.read_bytes()
    outcome.write_bytes(intact[:-1] + bytes([intact[-1] ^ 1]))
    handle.signal("person", "note", "")
    with pytest.raises(rekindle.SessionPaused, match=f"{outcome.name} is damaged"):
        handle.result(TIMEOUT, or_paused=True)
    outcome.write_bytes(intact)
    handle.resume()
    assert handle.result(TIMEOUT) == expected("", 0)
    delete(cluster, handle)


def test_a_backup_contains_the_values_of_waiting_and_finished_sessions(cluster, client, tmp_path):
    job = {"directory": tmp_path, "size": SIZE, "rounds": 1, "text": TEXT}
    finished, waiting = client.start("large", job), client.start("large", job)
    finished.signal("person", "note", "")
    finished.result(TIMEOUT)
    until(lambda: waiting.status() == "waiting")
    cluster.cli("cluster", "snapshot", "save", tmp_path / "snapshot")
    waiting.terminate()
    waiting.delete()
    delete(cluster, finished)
    with Cluster(tmp_path, nodes=1, snapshot=tmp_path / "snapshot", blobs=tmp_path / "blobs") as restored:
        with restored.client() as other:
            restored.resume_restored()
            other.session(waiting.id).signal("person", "note", "")
            for handle in map(other.session, (finished.id, waiting.id)):
                assert handle.result(TIMEOUT, or_paused=True) == expected(TEXT, 1)
                assert list(handle.outputs()) == [DATA]


def test_in_process_tests_take_large_values(make_app):
    app = make_app("note() from b to a;")
    app.external("b")

    @app.role("a")
    async def a(ctx, data):
        return data[::-1] + (await ctx.receive()).payload

    assert run(app, DATA, signals=[("b", "note", DATA)]) == DATA[::-1] + DATA


def test_without_a_store_the_error_says_so_and_the_session_continues_with_one(tmp_path):
    with Cluster(tmp_path, nodes=1) as cluster, cluster.client() as client:
        cluster.deploy(APP)
        handle = client.start("large", {"directory": tmp_path, "size": SIZE})
        with pytest.raises(rekindle.SessionPaused, match=r"(?s)outcome of a step has \d+ bytes.*4 MiB.*--blobs"):
            handle.result(TIMEOUT, or_paused=True)
        with pytest.raises(rekindle.ClientError, match="--blobs") as caught:
            client.start("large", TEXT)
        assert caught.value.code == "NO_BLOB_STORE"
        cluster.blobs = tmp_path / "blobs"
        cluster.restart_agent()
        handle.resume()
        handle.signal("person", "note", "")
        assert handle.result(TIMEOUT, or_paused=True) == expected("", 0)


@pytest.mark.slow
def test_dev_needs_no_configuration_for_the_cli_and_http(tmp_path):
    (tmp_path / "job.json").write_text(json.dumps({"directory": str(tmp_path), "size": SIZE, "text": TEXT}))
    with Dev(APP) as dev, httpx.Client(base_url=f"{dev.web}/api/v1", trust_env=False, timeout=None) as api:
        dev.cli("session", "start", "--app", "large", "--session", "s", "--input", f"@{tmp_path / 'job.json'}")
        api.post("/sessions/s/signal", json={"role": "person", "label": "note", "payload": TEXT * 2}).raise_for_status()
        reply = api.get("/sessions/s/result", params={"wait_ms": TIMEOUT * 1000})
        assert reply.json()["result"] == expected(TEXT * 3, 0)
        forged = {"input": "AA==", "input_content_type": "application/vnd.rekindle.blob"}
        assert "is reserved" in api.post("/apps/large/sessions", json=forged).text


def test_a_parent_reads_the_large_result_of_a_child_whose_history_is_gone(cluster, client):
    cluster.deploy(APP.with_name("nested.py"))
    handle = client.start("nested", "parent", id="nested")
    until(lambda: handle.status().questions)
    [child] = client.list(labels={"parent": "nested"})
    client.session(child.id).delete()
    # The child's input stays with the parent's history, and its result while the parent may replay.
    cluster.restart_agent()
    handle.signal("person", "note", "")
    assert handle.result(TIMEOUT, or_paused=True) == DATA[::-1]
    delete(cluster, handle)
