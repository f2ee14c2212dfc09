"""Where orphaned steps are reported, and what a cluster below feature level 7 refuses."""

import asyncio
import base64
import json

import pytest
from helpers import APPS

import rekindle
from tools.cluster import TIMEOUT, Cluster, until

METRIC = 'rekindle_app_orphaned_steps_total{app="orphans"}'
WAITING = """
import rekindle

app = rekindle.App("levelled", **{settings})

@app.workflow
async def wait(ctx):
    await ctx.signal("never")
"""


@pytest.fixture(scope="module", autouse=True)
def deployed(shared_cluster):
    shared_cluster.deploy(APPS / "observed" / "orphans.py")


def test_a_discrepancy_is_reported_wherever_the_session_is_shown(cluster, client, tmp_path):
    counted = cluster.metrics(1)[METRIC]
    handle = client.start("orphans.reword", str(tmp_path))

    async def result():
        async with rekindle.AsyncClient(cluster.endpoints) as other:
            return await other.session(handle.id).result(TIMEOUT, or_paused=True)

    for wait in (lambda: handle.result(TIMEOUT, or_paused=True), lambda: asyncio.run(result())):
        with pytest.warns(rekindle.OrphanedStepsWarning, match="mail.*<b>draft") as warned:
            assert wait() == "sent"
        assert warned.pop(rekindle.OrphanedStepsWarning).filename == __file__

    [orphan] = handle.status().orphaned_steps
    assert orphan.name == "mail" and "<b>draft" in orphan.arguments
    assert [session.orphaned_step_count for session in client.list(app="orphans") if session.id == handle.id] == [1]
    listing = ("session", "list", "--search", handle.id)
    assert "orphaned steps: 1" in cluster.cli(*listing).stdout
    assert cluster.json(*listing)["sessions"][0]["orphaned_step_count"] == 1
    assert f"mail{orphan.arguments}" in cluster.cli("session", "show", handle.id).stdout
    printed = cluster.cli("session", "result", handle.id)
    assert f"mail{orphan.arguments}" in printed.stderr and "mail" not in printed.stdout
    until(lambda: cluster.metrics(1)[METRIC] == counted + 1)

    shown = cluster.json("session", "show", handle.id, "--steps")
    assert shown["orphaned_steps"][0]["arguments"] == orphan.arguments
    # The backoff after a rollback has another id, and is still no timer of the role.
    assert {entry["kind"] for entry in shown["timeline"]["entries"]} == {"step", "recovery"}


@pytest.mark.parametrize("stop", ["cancel", "terminate"])
def test_a_stop_lists_the_interrupted_effects(cluster, client, tmp_path, stop):
    listed = ["pay", "put"]
    counted = cluster.metrics(1)[METRIC]
    handle = client.start("orphans.stuck", str(tmp_path))
    until(lambda: all((tmp_path / name).exists() for name in ("pay", "put", "look")))
    # An idempotent step does not wait until its request is stored.
    until(lambda: "step put" in cluster.cli("session", "rewind", handle.id, "--step=pay", "--dry-run").stdout)
    assert handle.status().orphaned_steps == []

    getattr(handle, stop)()

    with pytest.warns(rekindle.OrphanedStepsWarning, match="pay"), pytest.raises(rekindle.SessionError):
        handle.result(TIMEOUT, or_paused=True)
    orphans = handle.status().orphaned_steps
    assert [orphan.name for orphan in orphans] == listed
    assert all(orphan.name in orphan.arguments for orphan in orphans)
    until(lambda: cluster.metrics(1)[METRIC] == counted + len(listed))


@pytest.mark.slow
def test_level_6_refuses_the_settings_and_the_session_files_of_level_7(cluster, tmp_path):
    def app(**settings):
        (tmp_path / "code").mkdir(exist_ok=True)
        (file := tmp_path / "code" / "levelled.py").write_text(WAITING.format(settings={"on_orphan": "report", "commit": "sync"} | settings))
        return file

    def export(source, file):
        source.deploy(app())
        with source.client() as client:
            source.cli("session", "snapshot", client.start("levelled").id, file)
        return base64.b64decode(json.loads(file.read_text())["state"])[0]

    with Cluster(tmp_path, nodes=1, node_flags=["--highest-level=6"]) as held:
        # Release 0.3.0 reads only version 1.
        assert (export(held, tmp_path / "6.json"), export(cluster, tmp_path / "11.json")) == (1, 5)
        start = ("session", "start", "--app", "levelled", "--from")
        assert "the snapshot needs feature level 11" in held.run(*start, tmp_path / "11.json").stderr
        cluster.cli(*start, tmp_path / "6.json")
        cluster.cli(*start, tmp_path / "11.json")
        for name, value in [("on_orphan", "pause"), ("claim_timeout", "1s"), ("keep_checkpoints", 2)]:
            assert f"`{name}` needs feature level 7" in held.run("deploy", "--check", app(**{name: value})).stderr
        held.deploy(app())
    assert "at most one day" in cluster.run("deploy", app(claim_timeout="25h")).stderr
