"""Resource limits and secrets of an app's roles."""

import contextlib
import os
import shutil
from pathlib import Path

import pytest
from helpers import APPS

import rekindle
from tools.cluster import TIMEOUT, Cluster, Commands, until

VAULT = APPS / "confined" / "vault.py"
TOKEN = "sk-4f1c9a7e2b8d6035"


def files_with_the_token(directory):
    files = []
    for file in (Path(parent, name) for parent, _, names in os.walk(directory) for name in names):
        # The cluster may delete a file meanwhile.
        with contextlib.suppress(FileNotFoundError):
            if file.is_file() and TOKEN.encode() in file.read_bytes():
                files.append(file)
    return files


def paused(handle):
    until(lambda: handle.status().status == "paused")
    return handle.status().reason


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    cluster = Cluster(tmp_path_factory.mktemp("vault"), nodes=1)
    cluster.environment |= {"VAULT_TOKEN": TOKEN, "PARTITION_KEY": "customer_id"}
    with cluster:
        cluster.deploy(VAULT)
        yield cluster


def test_a_secret_reaches_the_role_and_nothing_that_is_stored_or_shown(cluster):
    with cluster.client() as client:
        leak, fail, die = (client.start(f"vault.{name}", id=name) for name in ("leak", "fail", "die"))
        assert leak.result(timeout=TIMEOUT) == [True, True, TOKEN[::-1]]
        assert "raised ***" in paused(fail)
        assert "inherited ***" in paused(die)
    shown = cluster.cli("session", "show", "leak", "--steps").stdout + cluster.cli("session", "logs", "leak").stdout
    assert "logged ***" in shown and "*** is rejected" in shown
    assert "occurs in the result of a step, and is not stored" in shown
    assert TOKEN not in shown
    until(lambda: "printed ***" in (cluster.directory / "agent.log").read_text())
    # The node's write-ahead log holds its entries verbatim.
    assert any(TOKEN[::-1].encode() in file.read_bytes() for file in (cluster.directory / "n1").rglob("*.log"))
    assert files_with_the_token(cluster.directory) == []


@pytest.mark.parametrize("how", ["result", "output", "child"])
def test_a_secret_that_would_leave_its_session_pauses_it(cluster, how):
    with cluster.client() as client:
        assert "contains the value of a declared secret" in paused(client.start("vault.tell", how))
    assert files_with_the_token(cluster.directory) == []


def test_a_restored_value_has_its_secret_again_or_the_session_pauses(cluster):
    def restart_with(token):
        cluster.kill("agent")
        cluster.environment["VAULT_TOKEN"] = token
        cluster.start_agent("agent")

    with cluster.client() as client:
        handle = client.start("vault.remember")
        until(lambda: handle.status().status == "waiting")
        restart_with(TOKEN.upper())
        handle.send("continue")
        assert "secret" in paused(handle)
        restart_with(TOKEN)
        handle.resume()
        assert handle.result(timeout=TIMEOUT) is True
    assert files_with_the_token(cluster.directory) == []


def test_a_parent_reads_the_error_that_the_timelines_mask(cluster):
    with cluster.client() as client:
        assert client.start("vault.ask", id="ask").result(timeout=TIMEOUT) is True
        [child] = [info.id for info in client.list("vault.complain") if info.id.startswith("ask:")]
    for id in ("ask", child):
        shown = cluster.cli("session", "show", id, "--steps").stdout + cluster.cli("session", "logs", id).stdout
        # The status of a session has its own input in full.
        assert [line.split()[0] for line in shown.splitlines() if "customer_id" in line] == ["input"] * (id == child)


def test_a_parent_without_the_secret_in_its_childs_error_pauses(cluster):
    app = rekindle.App("front")

    @app.workflow
    async def order(ctx):
        with contextlib.suppress(rekindle.SessionFailed):
            await ctx.call("vault.quote")

    with app.serve(endpoints=cluster.endpoints) as client:
        assert "a child's error contains a secret" in paused(client.start(order))


def test_a_missing_secret_pauses_only_the_sessions_that_need_it(cluster):
    with cluster.client() as client:
        assert "`VAULT_ABSENT`, which is not set for its agent" in paused(client.start("vault.lack"))


def test_limits_apply_to_the_processes_of_their_role(cluster):
    with cluster.client() as client:
        assert client.start("vault.limited").result(timeout=TIMEOUT) == 77
        assert client.start("vault.unlimited").result(timeout=TIMEOUT) > 77
        # Without a cgroup, the limit is on the address space.
        reason = paused(client.start("vault.greedy"))
        assert "ran out of memory at its limit of 400" in reason or "MemoryError" in reason


def test_a_value_in_the_environment_of_a_revision_is_rejected(cluster):
    run = cluster.cli("deploy", VAULT, "--env", f"VAULT_TOKEN={TOKEN}", status=1)
    assert "would store in the cluster" in run.stderr
    assert files_with_the_token(cluster.directory) == []


def test_run_takes_a_secret_from_dotenv_without_storing_it(tmp_path):
    (tmp_path / "app").mkdir()
    shutil.copy(VAULT, tmp_path / "app")
    (tmp_path / "app" / ".env").write_text(f"VAULT_TOKEN={TOKEN}\n")
    run = Commands(tmp_path).cli("run", "app/vault.py", "--workflow", "leak", "--data-dir", "data")
    assert TOKEN[::-1] in run.stdout and TOKEN not in run.stdout + run.stderr
    assert files_with_the_token(tmp_path) == [tmp_path / "app" / ".env"]


@pytest.mark.parametrize(
    "keywords",
    [{"memory": "much"}, {"cpu": "1"}, {"open_files": 0}, {"secrets": TOKEN}, {"secrets": {"TOKEN": TOKEN}}],
)
def test_an_invalid_setting_is_named_without_a_secret_value(keywords):
    with pytest.raises(rekindle.AppError, match=f"`{next(iter(keywords))}` must") as raised:
        rekindle.App("app").role("role", **keywords)
    assert TOKEN not in str(raised.value)
