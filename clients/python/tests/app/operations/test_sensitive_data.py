"""Erasure and encryption at rest. Each test searches for the markers of `vault.py`."""

import contextlib
import shutil
import subprocess
from pathlib import Path

import boto3
import botocore.config
import botocore.exceptions
import pytest
from helpers import APPS, forensics
from helpers.markers import APP, DIARY, KINDS, finish, found, kinds, make_cluster, start
from helpers.sites import wrapping_keys

import rekindle
from tools.cluster import TIMEOUT, cli, until

NOTES = APPS / "archived" / "notes.py"
KEY_EXIT_STATUS = 10


@pytest.fixture
def key(tmp_path):
    cli("cluster", "key", "create", tmp_path / "key")
    return tmp_path / "key"


def is_erased(handle):
    with pytest.raises(rekindle.SessionErased):
        handle.status()
    return True


def restart(cluster, *agent_flags, **variables):
    cluster.kill(1, "agent")
    cluster.environment |= variables
    cluster.start_node(1)
    cluster.start_agent("agent", *agent_flags)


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
        assert found(cluster, "bob", key).keys() == KINDS

        cluster.restart_node(1)
        assert is_erased(handle) and is_erased(fork)
        assert not client.start("vault", "<input of ada>", id="first", labels={"person": "<label of ada>"}).created
        with pytest.raises(rekindle.SessionEnded):
            handle.send("go", "<signal of ada>")
        with pytest.raises(rekindle.SessionEnded):
            handle.signal("owner", "answer", "<answer of ada>")
        with pytest.raises(rekindle.SessionExists):
            client.start("other", "<input of ada>", id="first")
        assert not found(cluster, "ada", key)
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
        assert {Path(file).parts[0] for files in found(cluster, "ada", key).values() for file in files} == {
            f"n{absent}"
        }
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
        assert restored.json("session", "erase", "--from", receipt)["confirmed"]
        assert is_erased(client.session("first"))
        assert client.session("second").result(TIMEOUT) == ["<INPUT OF BOB>", "second"]
        assert not found(restored, "ada", key)


@pytest.mark.slow
def test_a_key_is_added_to_existing_data_and_rotated(tmp_path, key):
    with make_cluster(tmp_path / "cluster") as cluster, cluster.client() as client:

        def has_logs(session):
            return "<diary of ada>" in cluster.run("session", "logs", session).stdout

        cluster.deploy(APP)
        finish(start(client, "eve", "earlier"), "eve")
        handle = start(client, "ada", "first")
        assert found(cluster, "ada")
        cluster.cli("session", "start", DIARY, "--session", "earlier-diary")
        until(lambda: "diary" in found(cluster, "ada"))
        restart(cluster, REKINDLE_KEY_COMMAND=f"cat {key}")
        # This shows that the new agent has attached. The diary would pause if it were placed on the old one.
        finish(handle, "ada")
        cluster.cli("session", "start", DIARY, "--session", "diary")
        until(lambda: has_logs("earlier-diary") and has_logs("diary"))
        assert not found(cluster, "ada")
        assert found(cluster, "eve").keys() == {"large"}, "earlier blobs stay readable"
        assert "earlier" in [session.id for session in client.list(labels={"person": "<label of eve>"})]

        old = shutil.copy(key, tmp_path / "old")
        new_id = cluster.json("cluster", "key", "rotate", key)["key"]
        restart(cluster)
        finish(start(client, "bob", "second"), "bob")
        key.write_text(key.read_text().split()[0])
        restart(cluster)
        cluster.cli("cluster", "snapshot", "save", "backup")
        until(lambda: has_logs("earlier-diary") and has_logs("diary"))
        assert found(cluster, "ada", key).keys() >= KINDS and not found(cluster, "ada")

        cluster.kill(1, "agent")
        del cluster.environment["REKINDLE_KEY_COMMAND"]
        for flags, given in (([], "no key"), (["--key-file", old], "only ")):
            cluster.start_node(1, *flags)
            cluster.start_agent("agent", *flags)
            assert cluster.processes[1].wait(TIMEOUT) == KEY_EXIT_STATUS and cluster.processes["agent"].wait(TIMEOUT)
            for name in (1, "agent"):
                assert f"encrypted with key {new_id}, and this process has {given}" in cluster.log_tail(name)


@pytest.mark.slow
def test_a_rotation_completes_from_whatever_a_kill_leaves(tmp_path, key):
    """A key file is replaced through a draft. The blob store gets a second copy through a draft, and then loses the first."""
    with make_cluster(tmp_path / "cluster", key) as cluster, cluster.client() as client:

        def wrapped_keys():
            patterns = ("n1/IDENTITY*", "agent/*.key*", "blobs/keys/*")
            return {file: file.read_bytes() for pattern in patterns for file in cluster.directory.glob(pattern)}

        def run_and_kill(fork):
            restart(cluster)
            client.session("first").fork(fork, step="inflate").result(TIMEOUT)
            until(lambda: wrapping_keys(cluster.blobs) == {new_id.decode()})
            cluster.kill(1, "agent")
            return wrapped_keys()

        cluster.deploy(APP)
        finish(start(client, "ada", "first"), "ada")
        before = wrapped_keys()
        new_id = cluster.json("cluster", "key", "rotate", key)["key"].encode()
        after = run_and_kill("rotated")
        assert len(after) == len(before) == 3 and all(new_id in text for text in after.values())

        for file, text in after.items():
            file.unlink()
            file.with_name(f"{file.name}.new").write_bytes(text[: len(text) // 2])
        for file, text in before.items():
            file.write_bytes(text)
        assert all(new_id in text for text in run_and_kill("with-drafts").values())

        for file, text in before.items():
            if file.parent.name == "keys":
                file.write_bytes(text)
        assert all(new_id in text for text in run_and_kill("with-two-copies").values())

        key.write_text(key.read_text().split()[0])
        restart(cluster)
        cluster.cli("cluster", "snapshot", "save", "backup")
        assert found(cluster, "ada", key).keys() == KINDS and not found(cluster, "ada")


@pytest.mark.slow
def test_values_in_s3_are_encrypted_rewrapped_and_erased(tmp_path, key):
    with make_cluster(tmp_path / "cluster", key, agents=()) as cluster, cluster.client() as client:
        address = cluster.ports.reserve()
        url, store = f"http://{address}", ("--blobs", "s3://values/blobs")
        command = ["moto_server", "-H", "127.0.0.1", "-p", address.partition(":")[2]]
        cluster.processes["s3"] = cluster.launch(command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
        cluster.blobs = None
        cluster.environment |= {"AWS_ENDPOINT": url, "AWS_REGION": "us-east-1", "NO_PROXY": "127.0.0.1"}
        cluster.environment |= {"AWS_ACCESS_KEY_ID": "key", "AWS_SECRET_ACCESS_KEY": "secret"}
        config = botocore.config.Config(proxies={}, retries={"total_max_attempts": 1})
        s3 = boto3.client(
            "s3", "us-east-1", endpoint_url=url, aws_access_key_id="key", aws_secret_access_key="secret", config=config
        )

        def create_bucket():
            with contextlib.suppress(botocore.exceptions.EndpointConnectionError):
                return s3.create_bucket(Bucket="values")

        def in_bucket(name, key=None):
            shutil.rmtree(copy := tmp_path / "bucket", ignore_errors=True)
            for stored in s3.list_objects_v2(Bucket="values")["Contents"]:
                (copy / stored["Key"]).parent.mkdir(parents=True, exist_ok=True)
                # The agent may have collected it since.
                with contextlib.suppress(s3.exceptions.NoSuchKey):
                    (copy / stored["Key"]).write_bytes(s3.get_object(Bucket="values", Key=stored["Key"])["Body"].read())
            return {kind for _, content in forensics.readable(copy, key) for kind in kinds(content, name)}

        cluster.wait_for("s3", create_bucket)
        cluster.start_agent("agent", *store)
        cluster.deploy(APP)
        for name in ("ada", "bob"):
            finish(start(client, name, name), name)
        assert in_bucket("ada", key) == {"large"} and not in_bucket("ada")
        cluster.cli("cluster", "key", "rotate", key)
        restart(cluster, *store)
        assert cluster.json("session", "erase", "ada")["confirmed"]
        assert in_bucket("bob", key) == {"large"} and not in_bucket("ada", key) and not found(cluster, "ada", key)
