"""`--offload-after` on a real cluster: no command or query can tell an offloaded session from one in memory."""

import dataclasses

import pytest
from helpers import APPS, forensics

import rekindle
from tools.cluster import TIMEOUT, Cluster, until

APP = APPS / "offloaded" / "chat.py"
AT_ONCE = ["--offload-after", "0s"]
NEVER = ["--offload-after", "1000d"]
BLOB = 600_000


def await_offloaded(cluster, count):
    until(lambda: cluster.metrics(cluster.leader())["rekindle_offloaded_sessions"] == count)


def observe(cluster, handle):
    shown = cluster.json("session", "show", handle.id, "--steps")
    logs = [dataclasses.astuple(line) for line in handle.logs(follow=False)]
    listed = cluster.json("session", "list")["sessions"]
    return shown, listed, list(handle.outputs(follow=False)), logs, handle.query()


def test_an_offloaded_session_is_read_checked_forked_saved_and_woken_as_before(tmp_path):
    blobs = tmp_path / "blobs"
    with Cluster(tmp_path, nodes=1, blobs=blobs, node_flags=NEVER) as cluster, cluster.client() as client:
        cluster.deploy(APP)
        chat = client.start("chat.talk", BLOB, id="chat")
        assert [chat.request("say", text, timeout=TIMEOUT) for text in ("one", "two")] == ["ONE", "TWO"]
        until(lambda: chat.status().status == "waiting")
        before, memory = observe(cluster, chat), cluster.metrics(1)["rekindle_unfinished_bytes"]
        assert all(before)

        cluster.node_flags = AT_ONCE
        cluster.restart_node(1)
        await_offloaded(cluster, 1)
        assert cluster.metrics(1)["rekindle_unfinished_bytes"] < memory
        assert observe(cluster, chat) == before
        assert cluster.json("deploy", APP, "--check")["compatible"] == 1
        assert cluster.metrics(1)["rekindle_offloaded_sessions"] == 1

        cluster.cli("cluster", "snapshot", "save", tmp_path / "backup", "--blobs", f"file://{blobs}")
        fork = chat.fork("fork", step="answer")
        assert chat.request("say", "three", timeout=TIMEOUT) == "THREE"
        await_offloaded(cluster, 2)
        fork.cancel()
        chat.request("say", "bye", timeout=TIMEOUT)
        assert chat.result(TIMEOUT) == [["ONE", BLOB + 3], ["TWO", 3], ["THREE", 5]]
        with pytest.raises(rekindle.SessionCancelled):
            fork.result(TIMEOUT)

    (other := tmp_path / "other").mkdir()
    with Cluster(other, nodes=1, snapshot=tmp_path / "backup", blobs=other / "blobs") as restored:
        with restored.client() as client:
            chat = client.session("chat")
            assert restored.metrics("restored")["rekindle_offloaded_sessions"] == 1
            assert "restored from a backup" in list(chat.logs(follow=False))[-1].text
            restored.resume_restored()
            chat.request("say", "bye", timeout=TIMEOUT)
            assert chat.result(TIMEOUT) == [["ONE", BLOB + 3], ["TWO", 3]]


def test_results_and_cancellations_pass_between_offloaded_sessions_after_a_failover(tmp_path):
    with Cluster(tmp_path, node_flags=AT_ONCE) as cluster, cluster.client() as client:
        cluster.deploy(APP)
        kept, cancelled = (client.start("chat.parent", name, id=name) for name in ("kept", "cancelled"))
        await_offloaded(cluster, 4)
        cluster.restart_node(cluster.leader())
        children = {it.labels["parent"]: client.session(it.id) for it in client.list("chat.child")}
        children["kept"].send("go", "?")
        cancelled.cancel()
        assert kept.result(TIMEOUT) == ["PARENT", "KEPT?"]
        for handle in (cancelled, children["cancelled"]):
            with pytest.raises(rekindle.SessionCancelled):
                handle.result(TIMEOUT)


def test_an_erasure_leaves_none_of_the_records_that_a_session_has_had(tmp_path):
    def is_stored():
        files = forensics.readable(tmp_path / "n1", None)
        return any(b"<SECRET>" in content for _, content in files)

    with Cluster(tmp_path, nodes=1, node_flags=AT_ONCE) as cluster, cluster.client() as client:
        cluster.deploy(APP)
        chat = client.start("chat.talk", 0, id="chat")
        for text in ("<secret>", "more", "bye"):
            await_offloaded(cluster, 1)
            chat.request("say", text, timeout=TIMEOUT)
        assert chat.result(TIMEOUT) and is_stored()
        assert cluster.json("session", "erase", "chat")["confirmed"]
        assert not is_stored()


def test_offloaded_sessions_fill_the_budget_and_still_finish(tmp_path):
    flags = [*AT_ONCE, "--history-budget", "300KB"]
    with Cluster(tmp_path, nodes=1, node_flags=flags) as cluster, cluster.client() as client:
        cluster.deploy(APP)
        chat = client.start("chat.talk", 400_000)
        chat.request("say", "one", timeout=TIMEOUT)
        await_offloaded(cluster, 1)
        metrics = cluster.metrics(1)
        assert metrics["rekindle_history_bytes"] > 400_000 > metrics["rekindle_unfinished_bytes"]
        with pytest.raises(rekindle.HistoryFull, match="--history-budget"):
            client.start("chat.talk", 0)

        chat.request("say", "bye", timeout=TIMEOUT)
        assert chat.result(TIMEOUT) == [["ONE", 400_003]]
        chat.delete()
        assert client.start("chat.talk", 0).request("say", "two", timeout=TIMEOUT) == "TWO"
