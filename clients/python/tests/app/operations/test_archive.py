"""`--archive-after` on a real cluster: old sessions move to the blob store, and read as before."""

import gzip
import uuid

import pytest
from helpers import APPS

import rekindle
from tools.cluster import TIMEOUT, Cluster, until

APP = APPS / "archived" / "notes.py"
AT_ONCE = ["--archive-after", "1ms"]


def segments(cluster):
    """Lists the store, in which the agent may be writing and deleting."""
    while True:
        try:
            files = (file for file in cluster.blobs.glob("*-apps/archive-*/*") if file.suffix != ".part")
            return {file: gzip.decompress(file.read_bytes()) for file in files}
        except FileNotFoundError:
            continue


def holding(cluster, text):
    return [file for file, content in segments(cluster).items() if text.encode() in content]


def error_of(handle):
    try:
        handle.status()
    except rekindle.ClientError as error:
        return error


def require_archived(cluster, handle, text):
    """Waits until the session cannot be read without its segment. Returns the error."""

    def without_segment():
        files = {file: file.read_bytes() for file in holding(cluster, text)}
        for file in files:
            file.write_bytes(b"damaged")
        error = error_of(handle)
        for file, content in files.items():
            file.write_bytes(content)
        return error

    return until(without_segment)


def history(cluster, handle):
    timeline = cluster.cli("session", "show", handle.id, "--steps", "-o", "json").stdout
    return handle.status(), handle.result(TIMEOUT), list(handle.outputs()), list(handle.logs()), timeline


def test_an_archived_session_is_read_forked_saved_and_deleted_as_before(tmp_path):
    with Cluster(tmp_path, nodes=1, blobs=tmp_path / "blobs") as cluster, cluster.client() as client:
        cluster.deploy(APP)
        handle = client.start("notes.note", "<old>", id="old")
        assert handle.result(TIMEOUT) == ["<OLD>", "old"]
        before = history(cluster, handle)
        assert all(before) and not segments(cluster)

        cluster.node_flags = AT_ONCE
        cluster.restart_node(1)
        error = require_archived(cluster, handle, "<old>")
        assert error.code == "VALUE_UNAVAILABLE" and "archived" in str(error) and "is damaged" in str(error)
        assert history(cluster, handle) == before
        assert [session.id for session in client.list("notes", status=["completed"])] == ["old"]
        assert not client.start("notes.note", "<old>", id="old").created
        assert handle.fork("new", step="second").result(TIMEOUT) == ["<OLD>", "new"]

        cluster.cli("cluster", "snapshot", "save", tmp_path / "backup", "--blobs", f"file://{cluster.blobs}")
        handle.delete()
        assert isinstance(error_of(handle), rekindle.UnknownSession)
        assert client.start("notes.note", "again", id="old").result(TIMEOUT) == ["AGAIN", "old"]

    (other := tmp_path / "other").mkdir()
    with Cluster(other, nodes=1, snapshot=tmp_path / "backup", blobs=other / "blobs") as restored:
        with restored.client() as client:
            assert history(restored, client.session("old")) == before
            assert holding(restored, "<old>")


@pytest.mark.slow
def test_no_session_is_lost_when_leaders_and_the_agent_are_killed(tmp_path):
    with Cluster(tmp_path, blobs=tmp_path / "blobs", node_flags=AT_ONCE) as cluster, cluster.client() as client:
        cluster.deploy(APP)
        handles = {}
        for wave in range(3):
            texts = [f"<{wave}-{number}>" for number in range(10)]
            handles |= {text: client.start("notes.note", text) for text in texts}
            for text in texts:
                handles[text].result(TIMEOUT)
            until(lambda text=texts[0]: holding(cluster, text))
            cluster.restart_node(cluster.leader())
        cluster.restart_agent()
        for text, handle in handles.items():
            require_archived(cluster, handle, text)
            assert handle.result(TIMEOUT) == [text.upper(), handle.id]


@pytest.mark.slow
def test_history_stays_on_the_nodes_until_there_is_a_store_and_leaves_it_on_expiry(tmp_path):
    with Cluster(tmp_path, nodes=1, node_flags=AT_ONCE) as cluster, cluster.client() as client:
        cluster.deploy(APP)
        kept = client.start("notes.note", "<kept>")
        until(lambda: "cannot move old history" in (tmp_path / "1.log").read_text())
        assert kept.result(TIMEOUT) == ["<KEPT>", kept.id]

        cluster.blobs = tmp_path / "blobs"
        cluster.restart_agent()
        require_archived(cluster, kept, "<kept>")

        def archive_a_brief_session():
            """On a slow machine, it may expire first."""
            text = uuid.uuid4().hex
            handle = client.start("notes.brief", text)
            until(lambda: holding(cluster, text) or error_of(handle))
            return holding(cluster, text) and (handle, text)

        brief, text = until(archive_a_brief_session)
        until(lambda: not holding(cluster, text))
        with pytest.raises(rekindle.UnknownSession):
            brief.status()
        assert kept.result(TIMEOUT) == ["<KEPT>", kept.id]


@pytest.mark.slow
def test_history_stays_on_the_nodes_while_agents_have_different_stores(tmp_path):
    with Cluster(tmp_path, nodes=1, blobs=tmp_path / "blobs", node_flags=AT_ONCE) as cluster, cluster.client() as client:
        cluster.blobs = tmp_path / "unshared"
        cluster.start_agent("other")
        cluster.deploy(APP)

        def run_until_refused():
            """Sessions are archived until the second agent has connected."""
            handle = client.start("notes.note", "<kept>")
            handle.result(TIMEOUT)
            return "need the same `--blobs`" in (tmp_path / "1.log").read_text() and handle

        handle = until(run_until_refused)
        cluster.kill("agent", "other")
        assert handle.result(TIMEOUT) == ["<KEPT>", handle.id]


def test_a_long_stream_of_outputs_is_whole_after_its_session_is_archived(tmp_path):
    with Cluster(tmp_path, nodes=1, blobs=tmp_path / "blobs", node_flags=AT_ONCE) as cluster, cluster.client() as client:
        cluster.deploy(APP)
        handle = client.start("notes.count", "<long>")
        handle.result(TIMEOUT)
        require_archived(cluster, handle, "<long>")
        assert list(handle.outputs()) == list(range(600))
        assert list(handle.outputs(after=300)) == list(range(300, 600))
