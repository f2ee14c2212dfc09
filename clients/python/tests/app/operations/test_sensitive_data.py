"""Erasure, encryption at rest, and tokens that cannot read values. Each test searches for the markers of `vault.py`."""

import re
import shutil
import urllib.error
import urllib.request
from pathlib import Path

import pytest
from helpers import APPS, forensics

import rekindle
from tools.cluster import TIMEOUT, Cluster, ClusterError, cli, until

APP = APPS / "vault" / "vault.py"
NOTES = APPS / "archived" / "notes.py"
KINDS = set("input result argument error signal question message checkpoint output published label log large child".split())
ONLY_IN_JOURNALS = {"checkpoint"}
KEY_EXIT_STATUS = 10


@pytest.fixture
def key(tmp_path):
    cli("cluster", "key", "create", tmp_path / "key")
    return tmp_path / "key"


def make_cluster(directory, key=None, nodes=1, **options):
    directory.mkdir()
    cluster = Cluster(directory, nodes=nodes, blobs=directory / "blobs", **options)
    if key:
        cluster.environment["REKINDLE_KEY_FILE"] = str(key)
    return cluster


def start(client, name, id):
    """Returns a session that waits for its signal."""
    handle = client.start("vault", f"<input of {name}>", id=id, labels={"person": f"<label of {name}>"})
    until(lambda: handle.status().questions)
    return handle


def finish(handle, name):
    handle.send("go", f"<signal of {name}>", question=until(lambda: handle.status().questions)[0])
    assert handle.result(TIMEOUT) == f"<result of {name}>"
    return handle


def kinds(text, name):
    return {kind.decode() for kind in re.findall(rf"<(\w+) of {name}>".encode(), text)}


def found(cluster, name, key=None):
    """The files in which each kind of marker can be read."""
    files = {}
    for path, content in forensics.readable(cluster.directory, key):
        for kind in kinds(content, name):
            files.setdefault(kind, set()).add(str(path.relative_to(cluster.directory)))
    return files


def code_of(call):
    with pytest.raises(rekindle.ClientError) as raised:
        call()
    return raised.value.code


@pytest.mark.parametrize("is_encrypted", [False, True])
def test_an_erased_session_leaves_no_value_in_any_file(tmp_path, key, is_encrypted):
    key = key if is_encrypted else None
    with make_cluster(tmp_path / "cluster", key) as cluster, cluster.client() as client:
        cluster.deploy(APP)
        handle, kept = start(client, "ada", "first"), finish(start(client, "bob", "second"), "bob")
        assert "nothing was erased" in cluster.cli("session", "erase", "first", status=1).stderr
        fork = finish(handle, "ada").fork("fork", step="inflate")
        fork.result(TIMEOUT)
        assert found(cluster, "ada", key).keys() == KINDS
        assert not is_encrypted or not found(cluster, "ada")

        planned = cluster.json("session", "erase", "--label", "person=<label of ada>", "--dry-run")
        assert handle.result(TIMEOUT) and not planned["confirmed"]
        receipt = cluster.json("session", "erase", "first")
        assert receipt["confirmed"] and receipt["sessions"] == planned["sessions"] and len(receipt["sessions"]) == 3
        assert not found(cluster, "ada", key)
        assert found(cluster, "bob", key).keys() >= KINDS - ONLY_IN_JOURNALS

        cluster.restart_node(1)
        assert code_of(handle.status) == code_of(fork.status) == "SESSION_ERASED"
        assert not client.start("vault", "again", id="first").created
        assert not list(client.list(labels={"person": "<label of ada>"}))
        assert len(list(client.list(labels={"erased": "true"}))) == 3
        assert kept.fork("other", step="inflate").result(TIMEOUT) == "<result of bob>"
        assert cluster.json("session", "erase", "first")["confirmed"]


@pytest.mark.slow
def test_nodes_that_are_absent_or_killed_during_an_erasure_complete_it(tmp_path, key):
    with make_cluster(tmp_path / "cluster", key, nodes=3) as cluster, cluster.client() as client:
        cluster.deploy(APP)
        finish(start(client, "ada", "first"), "ada")
        finish(start(client, "bob", "second"), "bob")
        absent = cluster.leader() % 3 + 1
        cluster.kill(absent)

        def is_confirmed_by_the_others():
            receipt = cluster.json("session", "erase", "first", "--wait", "3s", status=1)
            return [line.partition(",")[0] for line in receipt["unconfirmed"]] == [f"node {absent}"]

        until(is_confirmed_by_the_others)
        assert {Path(file).parts[0] for files in found(cluster, "ada", key).values() for file in files} == {f"n{absent}"}
        cluster.start_node(absent)
        until(lambda: not found(cluster, "ada", key))

        cluster.run("session", "erase", "second", "--wait", "1ms")
        for number in (1, 2, 3):
            cluster.restart_node(number)
        until(lambda: not found(cluster, "bob", key))
        assert cluster.json("session", "erase", "second")["confirmed"]


@pytest.mark.slow
def test_an_erasure_rewrites_an_archive_and_is_repeated_after_a_restore(tmp_path, key):
    backup, receipt = tmp_path / "backup", tmp_path / "receipt"
    with make_cluster(tmp_path / "cluster", key) as cluster, cluster.client() as client:
        cluster.deploy(NOTES)
        for id, name in (("first", "ada"), ("second", "bob")):
            client.start("notes.note", f"<input of {name}>", id=id).result(TIMEOUT)
        cluster.node_flags = ["--archive-after", "1ms"]
        cluster.restart_node(1)
        until(lambda: any("archive-" in file for file in found(cluster, "ada", key)["input"]))
        assert not found(cluster, "ada")
        cluster.cli("cluster", "snapshot", "save", backup)
        assert not kinds(backup.read_bytes(), "ada")
        cluster.cli("session", "erase", "first", "--receipt", receipt)
        assert not found(cluster, "ada", key)
        assert client.session("second").result(TIMEOUT) == ["<INPUT OF BOB>", "second"]

        del cluster.environment["REKINDLE_KEY_FILE"]
        assert "would not be" in cluster.cli("cluster", "snapshot", "save", tmp_path / "plain", status=1).stderr
        assert "encrypted with key" in cluster.cli("cluster", "snapshot", "verify", backup, status=1).stderr

    with make_cluster(tmp_path / "restored", key, snapshot=backup) as restored, restored.client() as client:
        assert client.session("first").result(TIMEOUT) == ["<INPUT OF ADA>", "first"]
        assert not found(restored, "ada")
        outcome = restored.json("session", "erase", "--from", receipt)
        assert code_of(client.session("first").status) == "SESSION_ERASED"
        assert client.session("second").result(TIMEOUT) == ["<INPUT OF BOB>", "second"]
        for files in found(restored, "ada", key).values():
            assert all(any(file.removeprefix("blobs/") in line for line in outcome["out_of_reach"]) for file in files)


@pytest.mark.slow
def test_a_key_is_added_to_existing_data_and_rotated(tmp_path, key):
    with make_cluster(tmp_path / "cluster") as cluster, cluster.client() as client:

        def restart(**variables):
            cluster.kill(1, "agent")
            cluster.environment |= variables
            cluster.start_node(1)
            cluster.start_agent()

        cluster.deploy(APP)
        finish(start(client, "eve", "earlier"), "eve")
        handle = start(client, "ada", "first")
        assert found(cluster, "ada")
        restart(REKINDLE_KEY_COMMAND=f"cat {key}")
        finish(handle, "ada")
        assert not found(cluster, "ada")
        assert found(cluster, "eve").keys() == {"large"}, "earlier blobs stay readable"
        assert "earlier" in [session.id for session in client.list(labels={"person": "<label of eve>"})]

        old = shutil.copy(key, tmp_path / "old")
        new_id = cluster.json("cluster", "key", "rotate", key)["key"]
        restart()
        finish(start(client, "bob", "second"), "bob")
        key.write_text(key.read_text().split()[0])
        restart()
        cluster.cli("cluster", "snapshot", "save", "backup")
        assert found(cluster, "ada", key).keys() >= KINDS - ONLY_IN_JOURNALS and not found(cluster, "ada")

        cluster.kill(1, "agent")
        del cluster.environment["REKINDLE_KEY_COMMAND"]
        for flags, given in (([], "no key"), (["--key-file", old], "only ")):
            cluster.start_node(1, *flags)
            cluster.start_agent("agent", *flags)
            assert cluster.processes[1].wait(TIMEOUT) == KEY_EXIT_STATUS and cluster.processes["agent"].wait(TIMEOUT)
            for name in (1, "agent"):
                assert f"encrypted with key {new_id}, and this process has {given}" in cluster.log_tail(name)


@pytest.fixture(scope="module")
def guarded(tmp_path_factory):
    cluster = make_cluster(tmp_path_factory.mktemp("tokens") / "cluster", secure=True)
    cluster.web = cluster.ports.reserve()
    cluster.node_flags = ["--web", cluster.web]
    with cluster:
        cluster.deploy(APP)
        cluster.cli("cluster", "token", "create", "full", "full", "--permission", "operate")
        cluster.cli("cluster", "token", "create", "blind", "blind", "--permission", "operate", "--no-values")
        del cluster.environment["REKINDLE_SECRET_FILE"]
        yield cluster


def client_with(cluster, token):
    return cluster.client(token_file=cluster.directory / token, tls_dir=cluster.directory / "tls/client")


def replies(cluster, token, id, *routes):
    """What each command and each HTTP route that reads prints about a session, including refusals."""
    commands = [["list"], ["show", id, "--steps"], ["logs", id], ["query", id], ["export", id, "--to", f"{token}.export"]]
    texts = [cluster.run("session", *command, "-o", "json", "--token-file", token) for command in commands]
    texts = [done.stdout + done.stderr for done in texts]
    headers = {"Authorization": f"Bearer {(cluster.directory / token).read_text().strip()}"}
    direct = urllib.request.build_opener(urllib.request.ProxyHandler({}))

    def get(path):
        try:
            with direct.open(urllib.request.Request(f"http://{cluster.web}{path}", headers=headers), timeout=TIMEOUT) as reply:
                return reply.read().decode()
        except urllib.error.HTTPError as error:
            with error:
                return error.read().decode()

    paths = ["/apps", "/sessions", *(f"/sessions/{id}{route}" for route in ("", "/query", "/timeline", *routes))]
    texts += [get(f"/api/v1{path}") for path in paths]
    return "\n".join(texts).encode()


def test_a_token_without_values_operates_a_session_and_sees_no_marker(guarded):
    with client_with(guarded, "full") as full, client_with(guarded, "blind") as blind:
        start(full, "ada", "first")
        assert kinds(replies(guarded, "full", "first"), "ada") >= {"question", "published"}
        assert not kinds(replies(guarded, "blind", "first"), "ada")
        handle = blind.session("first")
        handle.pause()
        handle.resume()
        handle.send("go", "<signal of ada>", question=until(lambda: handle.status().questions)[0])
        full.session("first").result(TIMEOUT)
        routes = ["/result", "/outputs", "/stream", "/logs"]
        assert kinds(replies(guarded, "full", "first", *routes), "ada") >= KINDS - ONLY_IN_JOURNALS - {"question"}
        assert not kinds(seen := replies(guarded, "blind", "first", *routes), "ada")
        assert b"[hidden]" in seen and b'"inflate"' in seen
        assert code_of(lambda: list(blind.list(labels={"person": "<label of ada>"}))) == "FORBIDDEN"
    with pytest.raises(ClusterError, match="cannot read values"):
        guarded.cli("deploy", APP, "--token-file", "blind")


def test_a_token_expires(guarded):
    for name, time in (("brief", "1ms"), ("long", "1h")):
        flags = ["--permission", "read", "--expires-in", time, "--secret-file", "tls/secret"]
        guarded.cli("cluster", "token", "create", name, name, *flags)
    until(lambda: "has expired" in guarded.run("session", "list", "--token-file", "brief").stderr)
    guarded.cli("session", "list", "--token-file", "long")
