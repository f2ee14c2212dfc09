"""Rebuilding from one node, rotating the secret, and the metrics behind the alert rules."""

import re
import shutil
import ssl
import time

import pytest
from helpers import APPS

import rekindle
from tools.cluster import ROOT, TIMEOUT, Cluster, until

ALERTS = ROOT / "docker" / "alerts.yaml"


class Operated(Cluster):
    """With a secret, the agent has its own copy of the file, and logs when it reloads that."""

    def start_agent(self, name="agent", *flags):
        if self.secure:
            copy = shutil.copy(self.directory / "tls/secret", self.directory / "copy")
            flags = (*flags, "--secret-file", copy, "--log", "warn,rekindle_net=info")
        super().start_agent(name, *flags)

    def rejects(self, *arguments):
        """Returns the error message."""
        process = self.run(*arguments)
        assert process.returncode != 0, process.stdout
        return process.stderr

    def status(self, *flags):
        return self.json("cluster", "status", *flags)


def start(client, directory, scenario, value=None, **options):
    return client.start("scenarios", {"scenario": scenario, "directory": directory, "value": value}, **options)


def start_long_step(client, directory):
    """Returns a session that has finished one step, and stays in the next until the file `finish` exists."""
    session = start(client, directory, "retrying")
    until(lambda: any(step.succeeded for step in session.status().steps))
    return session


@pytest.mark.slow
def test_a_cluster_is_rebuilt_from_one_node_while_a_session_runs(tmp_path):
    with Operated(tmp_path) as old, old.client() as client:
        old.deploy(APPS / "scenarios" / "scenarios.py")
        assert start(client, tmp_path, "plain", "kept", id="finished").result(TIMEOUT) == "kept"
        running = start_long_step(client, tmp_path)
        survivor = old.leader() % 3 + 1
        lost, endpoint = {1, 2, 3} - {survivor}, old.endpoints[survivor - 1]
        rebuild = ("cluster", "rebuild", "--from", f"n{survivor}", "--data-dir", "new", "--at", endpoint)
        assert "stop that node first" in old.rejects(*rebuild, "--accept-data-loss")
        index = old.status()["last_log_index"]
        until(lambda: old.metrics(survivor)["rekindle_applied_index"] >= index)
        old.kill(survivor)
        until(lambda: "has not lost its quorum" in old.rejects(*rebuild))

        # From here on the agent knows more than the survivor.
        assert start(client, tmp_path, "plain", "late", id="late").result(TIMEOUT) == "late"
        old.kill(*lost)
        warning = old.rejects(*rebuild)
        assert "is lost" in warning and "--accept-data-loss" in warning and "joined later: agent" in warning
        assert not (tmp_path / "new").exists()
        printed = old.cli(*rebuild, "--accept-data-loss").stdout
        old.start_printed_node("rebuilt", printed)
        until(lambda: "this agent belongs to cluster" in (tmp_path / "agent.log").read_text())
        assert old.status("--endpoints", endpoint)["agents"] == []
        old.kill("agent")

        # The lost nodes return and form a quorum, which neither the survivor nor the new node joins.
        for node in lost:
            old.start_node(node)
        returned = ",".join(old.endpoints[node - 1] for node in lost)
        until(lambda: old.run("session", "show", "late", "--endpoints", returned).returncode == 0)
        peers = f"{survivor}=127.0.0.1:0"
        restart = ("node", "start", "--id", str(survivor), "--peers", peers, "--data-dir", f"n{survivor}")
        assert "was rebuilt from" in old.rejects(*restart)

        old.start_agent("next", "--endpoints", endpoint)
        (tmp_path / "finish").touch()
        old.resume_restored("--endpoints", endpoint)
        with rekindle.Client([endpoint], timeout=TIMEOUT) as new:
            assert new.session(running.id).result(TIMEOUT) == "done"
            assert [step.attempts for step in new.session(running.id).status().steps if step.name == "flaky"] == [3]
            assert new.session("finished").result(TIMEOUT) == "kept"
            assert [session.id for session in new.list(status="completed")] == [running.id, "finished"]
            with pytest.raises(rekindle.UnknownSession):
                new.session("late").status()
        assert [node["id"] for node in old.status("--endpoints", endpoint)["nodes"]] == [4]
        assert (tmp_path / "effects").read_text().split() == ["kept", "late"]


@pytest.mark.slow
def test_the_secret_is_rotated_while_a_session_runs(tmp_path):
    secret, copy = tmp_path / "tls" / "secret", tmp_path / "copy"

    def client():
        return cluster.client(secret_file=secret, tls_dir=tmp_path / "tls" / "client")

    def reconnect_everything(name):
        """A new leader makes the nodes and the agent authenticate again."""
        until(lambda: cluster.run("cluster", "transfer-leader").returncode == 0)
        with client() as current:
            assert start(current, tmp_path, "plain", name).result(TIMEOUT) == name

    with Operated(tmp_path, secure=True) as cluster:
        cluster.deploy(APPS / "scenarios" / "scenarios.py")
        retired = shutil.copy(secret, tmp_path / "retired")
        with client() as before:
            running = start_long_step(before, tmp_path).id
        assert "no rotation is in progress" in cluster.rejects("cluster", "rotate-secret", "finish")

        cluster.cli("cluster", "rotate-secret", "begin")
        both = secret.read_text()
        cluster.cli("cluster", "rotate-secret", "begin")
        reconnect_everything("the agent has the old secret")
        assert "agent `agent`" in cluster.rejects("cluster", "rotate-secret", "finish")
        assert secret.read_text() == both

        shutil.copy(secret, copy)
        until(lambda: cluster.run("cluster", "rotate-secret", "finish").returncode == 0)
        assert secret.read_text().split() == both.split()[1:]
        shutil.copy(secret, copy)
        for endpoint in cluster.endpoints:
            with_old_secret = ("cluster", "members", "--stale", "--endpoints", endpoint, "--secret-file", retired)
            until(lambda command=with_old_secret: "secret of another cluster" in cluster.run(*command).stderr)
        until(lambda: "secrets=1" in (tmp_path / "agent.log").read_text())
        reconnect_everything("all have the new secret")

        (tmp_path / "finish").touch()
        with client() as after:
            assert after.session(running).result(TIMEOUT) == "done"
            assert not after.session(running).status().recoveries
        assert cluster.metrics("agent")["rekindle_agent_leases_lost_total"] == 0


def test_the_metrics_of_the_alert_rules_follow_the_sessions(tmp_path):
    with Operated(tmp_path, nodes=1, secure=True) as cluster:
        cluster.deploy(APPS / "scenarios" / "scenarios.py")
        failed = 'rekindle_sessions_finished_total{app="scenarios",status="failed"}'
        queue_age = 'rekindle_app_queue_age_seconds{app="scenarios"}'
        metrics = cluster.metrics(1)
        assert (metrics[failed], metrics[queue_age]) == (0, 0)
        exported = {series.split("{")[0] for series in metrics | cluster.metrics("agent")}
        assert set(re.findall(r"rekindle_\w+", ALERTS.read_text())) <= exported

        with cluster.client(secret_file=tmp_path / "tls" / "secret", tls_dir=tmp_path / "tls" / "client") as client:
            start(client, tmp_path, "saga", "fail")
            until(lambda: cluster.metrics(1)[failed] == 1)
            context = ssl.create_default_context(cafile=tmp_path / "tls" / "agent" / "ca.pem")
            expiry = ssl.cert_time_to_seconds(context.get_ca_certs()[0]["notAfter"])
            assert expiry > time.time() + 3650 * 86400
            for process in (1, "agent"):
                metrics = cluster.metrics(process)
                assert metrics['rekindle_certificate_expiry_timestamp_seconds{certificate="ca"}'] == expiry
                assert metrics['rekindle_certificate_expiry_timestamp_seconds{certificate="own"}'] > time.time()

            cluster.cli("agent", "cordon", "agent")
            queued = start(client, tmp_path, "plain")
            until(lambda: cluster.metrics(1)[queue_age] > 0)
            queued.pause()
            metrics = cluster.metrics(1)
            assert (metrics['rekindle_app_sessions{status="paused"}'], metrics[queue_age]) == (1, 0)
