"""Where orphaned steps are reported."""

import asyncio

import pytest
from helpers import APPS

import rekindle
from tools.cluster import TIMEOUT, until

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


def test_a_claim_timeout_is_at_most_one_day(cluster, tmp_path):
    (file := tmp_path / "levelled.py").write_text(WAITING.format(settings={"claim_timeout": "25h"}))
    assert "at most one day" in cluster.run("deploy", file).stderr
