"""TypeScript workers in the user's own process. Each has only the endpoints, the CA and a token."""

import json
import shutil
import signal
import subprocess

import pytest
from suites import APPS, BINARY, reaches, result

import rekindle
from tools.cluster import ROOT, TIMEOUT, Cluster, Supervisor, environment, until

pytestmark = pytest.mark.slow
LEASE_TTL_MS = 3000


class Workers:
    """The processes of one test, which share a directory and a log."""

    def __init__(self, cluster, directory):
        self.cluster = cluster
        self.directory = directory
        self.app = directory.name
        self.processes = []
        (directory / "effects").touch()

    def access(self, app, *roles):
        token = self.directory / f"{app}-{len(self.processes)}"
        self.cluster.cli("cluster", "token", "create", token.name, token, "--serve" if roles else "--worker", app, *roles)
        return {
            "REKINDLE_ENDPOINTS": ",".join(self.cluster.endpoints),
            "REKINDLE_TLS_CA": str(self.cluster.directory / "tls/client/ca.pem"),
            "REKINDLE_TOKEN_FILE": str(token),
        }

    def launch(self, *command, **variables):
        with open(self.directory / "log", "a") as log:
            pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "stderr": log, "text": True}
            self.processes.append(subprocess.Popen(command, cwd=self.directory, env=environment(**variables), **pipes))
        return self.processes[-1]

    def serve(self, **options):
        worker = self.launch("node", APPS / "served.mjs", json.dumps(options), **self.access(self.app))
        assert worker.stdout.readline() == "serving\n", self.read("log")
        return worker

    def service(self, file, version, *roles):
        flags = [f"--role={role}" for role in roles]
        worker = self.launch(BINARY, "worker", file, f"--version={version}", *flags, **self.access("purchase", *flags))
        until(lambda: worker.poll() is not None or self.listed(worker))
        assert worker.poll() is None, self.read("log")
        return worker

    def listed(self, worker):
        rows = [row for app in self.cluster.json("app", "workers")["apps"] for row in app["workers"]]
        return [row for row in rows if row["name"].endswith(f":{worker.pid}")]

    def read(self, name):
        return (self.directory / name).read_text()

    def wait_for(self, *effects):
        until(lambda: len(self.read("effects").split()) >= len(effects))
        assert self.read("effects").split() == list(effects)

    def finish(self):
        (self.directory / "finish").touch()


@pytest.fixture(scope="module")
def secured(request, tmp_path_factory):
    timing = ["--lease-ttl", getattr(request, "param", "60s")]
    with Cluster(tmp_path_factory.mktemp("attached"), nodes=1, secure=True, timing=timing) as cluster:
        # This installs the package beside the programs.
        cluster.deploy(APPS / "workflows.ts")
        yield cluster


@pytest.fixture
def client(secured):
    with secured.client(secret_file=secured.directory / "tls/secret", tls_dir=secured.directory / "tls/client") as it:
        yield it


@pytest.fixture
def workers(secured, tmp_path):
    workers = Workers(secured, tmp_path)
    yield workers
    for process in workers.processes:
        with process:
            process.kill()


def test_a_killed_script_continues_on_its_embedded_cluster_only_under_its_id(workers):
    command = ("node", APPS / "served.mjs", "run")
    first = workers.launch(*command, REKINDLE=str(BINARY))
    workers.wait_for("reserved", "held")
    first.kill()
    first.wait()
    workers.finish()
    others = workers.launch("node", APPS / "served.mjs", "runs", REKINDLE=str(BINARY))
    assert others.communicate(timeout=TIMEOUT)[0] == "a b c d\n"
    assert "unfinished sessions (1): `order-1`" in workers.read("log")
    assert workers.launch(*command, REKINDLE=str(BINARY)).communicate(timeout=TIMEOUT)[0] == "embedded\n"
    assert workers.read("effects").count("reserved") == 5
    assert str(workers.directory / ".rekindle") in workers.read("log")


def test_a_shutdown_records_the_running_step_or_aborts_it_after_the_grace_period(workers, client):
    hasty = workers.serve(grace=0)
    session = client.start(workers.app)
    workers.wait_for("reserved", "held")
    hasty.stdin.close()
    assert hasty.wait(TIMEOUT) == 0
    patient = workers.serve(grace="10m")
    workers.wait_for("reserved", "held", "aborted", "held")
    patient.stdin.close()
    until(lambda: all(row["leaving"] for row in workers.listed(patient)))
    workers.finish()
    assert patient.wait(TIMEOUT) == 0
    workers.serve(state="third")
    assert result(session) == "third"
    workers.wait_for("reserved", "held", "aborted", "held")


def test_a_wrong_token_or_option_is_refused(workers):
    for options, complaint in [({}, "Forbidden"), ({"roles": ["bank"]}, "have code here"), ({"vesion": 1}, "`vesion`")]:
        worker = workers.launch("node", APPS / "served.mjs", json.dumps(options), **workers.access("another"))
        assert worker.wait(TIMEOUT) == 1
        assert complaint in workers.read("log")


def test_a_token_without_endpoints_is_refused(workers):
    for options, variables, name in [({"token": "a"}, {}, "`token`"), ({}, {"REKINDLE_TOKEN": "a"}, "REKINDLE_TOKEN")]:
        assert workers.launch("node", APPS / "served.mjs", json.dumps(options), **variables).wait(TIMEOUT) == 1
        assert f"{name} is set, but no cluster is named" in workers.read("log")


def test_a_worker_command_that_stays_blocked_exits_and_its_successor_continues(tmp_path):
    log, job = tmp_path / "log", {"scenario": "blocks", "directory": str(tmp_path), "crash": "none"}
    with (
        Cluster(tmp_path, nodes=1) as cluster,
        Supervisor(cluster, log, APPS / "faults.ts"),
        cluster.client() as client,
    ):
        until(lambda: "serving app" in log.read_text())
        assert result(client.start("faults-typescript", job)) == "STEP_TIMEOUT"
    assert log.read_text().count("the event loop stays blocked") == 1


def release(directory, old="", new=""):
    """Copies the example, and changes its shop and its protocol."""
    shutil.copytree(ROOT / "examples/shop-and-bank", directory, ignore=shutil.ignore_patterns("node_modules", ".*"))
    for file in (directory / "purchase.scr", directory / "shop/shop.py"):
        file.write_text(file.read_text().replace(old, new))
    return directory / "shop/shop.py"


def test_the_bank_sees_no_early_message_and_outlives_a_change_of_the_protocol(secured, workers, client, tmp_path):
    order = {"item": "book", "cents": 990}
    first_shop = workers.service(release(tmp_path / "1"), "1", "shop", "warehouse")
    first = client.start("purchase", order)
    assert "`bank`" in reaches(first, "queued").reason
    shutil.copytree(APPS / "node_modules", tmp_path / "1/bank/node_modules")
    bank = workers.service("1/bank/bank.ts", "bank-1", "bank")
    assert result(first) == "sent book, paid 990"
    assert result(client.start("purchase", {"item": "yacht", "cents": 10**8})) == "declined"

    renamed = release(tmp_path / "2", "shipped", "dispatched")
    assert secured.json("deploy", "--check", renamed)["unaffected_roles"] == ["bank"]
    workers.service(renamed, "2", "shop", "warehouse")
    first_shop.terminate()
    assert first_shop.wait(TIMEOUT) == 0
    assert result(client.start("purchase", order)) == "sent book, paid 990"

    workers.service(release(tmp_path / "3", 'await ctx.receive("warehouse")', "None"), "3", "shop", "warehouse")
    until(lambda: secured.json("app", "workers", "purchase")["apps"][0]["revisions"][-1]["version"] == "3")
    with pytest.raises(rekindle.SessionPaused, match=r"`capture`.*`shipped`"):
        result(client.start("purchase", order))
    checked = secured.run("worker", tmp_path / "1/bank/bank.ts", "--role", "bank", "--check", "--strict")
    assert checked.returncode == 0 and "1 of 1 session" in checked.stdout, checked
    bank.terminate()
    assert bank.communicate(timeout=TIMEOUT)[0].count("debiting") == 2
    assert bank.returncode == 0


@pytest.mark.parametrize("secured", [f"{LEASE_TTL_MS}ms"], indirect=True)
def test_a_frozen_worker_is_replaced_and_a_busy_one_is_not(workers, client):
    frozen = workers.serve(state="thawed")
    session = client.start(workers.app)
    until(lambda: "held" in workers.read("effects"))
    frozen.send_signal(signal.SIGSTOP)
    other = workers.serve(state="other")
    workers.finish()
    assert result(session) == "other"
    frozen.send_signal(signal.SIGCONT)
    other.communicate(timeout=TIMEOUT)
    # Each run of this step blocks the event loop for a whole lease.
    assert result(client.start(workers.app, 2 * LEASE_TTL_MS)) == "thawed"


def test_trials_and_the_log_name_a_session_that_new_code_cannot_replay(workers, client):
    file, access = APPS / "released.mjs", workers.access("released")
    old = workers.launch(BINARY, "worker", file, "--version=old", STEP="charge", **access)
    until(lambda: workers.listed(old))
    session = client.start("released")
    reaches(session, "waiting")
    old.terminate()
    workers.cluster.cli("session", "export", session.id, "--to", workers.directory / "sessions")
    for step, verdict, status in [("charge", "same", 0), ("debit", "differs", 1)]:
        for command in [(BINARY, "worker", file, "--check", "-o", "json"), ("node", file, "replay")]:
            trial = workers.launch(*command, STEP=step, REKINDLE=str(BINARY), **access)
            report = trial.communicate(timeout=TIMEOUT)[0]
            assert report and trial.returncode == status, workers.read("log")
            assert [(it["session"], it["verdict"]) for it in json.loads(report)["sessions"]] == [(session.id, verdict)]
    workers.launch(BINARY, "worker", file, "--version=new", STEP="debit", **access)
    until(lambda: "has stranded sessions (1)" in workers.read("log"))
    workers.wait_for("charge")
