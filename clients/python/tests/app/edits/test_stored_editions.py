"""Every new role follows the same rules. Only stored bundles have the option `edition` and the other names of earlier releases."""

import json
import uuid
from pathlib import Path
from typing import Any

import pytest

import rekindle
from tools.cluster import TIMEOUT, Cluster, until

GUIDE = '"From 0.8.0" in the upgrade guide, docs/guides/operating/upgrades.md'

# As after an earlier release's deployment, only the workers see the option, and the manifest names no API.
BUNDLE = """
import pathlib, sys, rekindle
options = {options} if "describe" not in sys.argv else dict()
app = rekindle.App({name!r}, evict_after=0.01, environment={environment}, **options)
if {options}:
    app.manifest = lambda file: rekindle.App.manifest(app, file) | dict(environment=dict())

@app.workflow
async def job(ctx, file: str):
    await ctx.signal("go")
    await ctx.step("touch", pathlib.Path.touch, pathlib.Path(file))
    return "done"
"""

NAMES = """
import rekindle
from rekindle.client.models import SessionInfo
app = rekindle.App({name!r}{edition})

@app.workflow
async def job(ctx):
    got = await ctx.step("own", lambda heartbeat_timeout=None: heartbeat_timeout, heartbeat_timeout=600)
    return [hasattr(ctx, "session_id"), hasattr(SessionInfo, "state"), got]
"""

POOL = """
import concurrent.futures, multiprocessing, sys, rekindle
is_stored = {is_stored} and "describe" not in sys.argv
app = rekindle.App({name!r}, environment={environment}, **(dict(edition=3) if is_stored else dict()))
if {is_stored}:
    app.manifest = lambda file: rekindle.App.manifest(app, file) | dict(environment=dict())

def has_earlier_names():
    return hasattr(rekindle.Context, "session_id")

def in_child(method):
    with concurrent.futures.ProcessPoolExecutor(1, multiprocessing.get_context(method)) as pool:
        return pool.submit(has_earlier_names).result()

@app.workflow
async def job(ctx):
    return [has_earlier_names(), *[await ctx.step(method, in_child, method) for method in ("spawn", "forkserver")]]
"""


async def main(ctx: rekindle.Context) -> None:
    pass


def manifest(**options: Any) -> dict[str, Any]:
    app = rekindle.App("shop", **options)
    app.workflow(main)
    return app.manifest(__file__)


def test_the_safe_settings_are_the_defaults_and_options_win() -> None:
    assert manifest() == manifest(commit="pipelined", on_orphan="pause")
    chosen = manifest(commit="sync", on_orphan="report")
    assert (chosen["commit"], chosen["on_orphan"]) == ("sync", "report")
    assert not {"commit", "on_orphan"} & chosen["workflows"]["main"].keys()


def test_a_new_program_has_no_edition() -> None:
    with pytest.raises(TypeError, match="edition"):
        rekindle.App("shop", edition=3)
    with pytest.raises(rekindle.AppError, match="has no option `edition`"):
        rekindle.App("shop").workflow(edition=3)(main)


def test_a_new_bundle_has_no_earlier_names(cluster: Cluster, client: rekindle.Client, tmp_path: Path) -> None:
    name, file = f"new-{uuid.uuid4().hex[:8]}", tmp_path / "names.py"
    file.write_text(NAMES.format(name=name, edition=", edition=3"))
    assert "edition" in cluster.cli("deploy", file, status=1).stderr
    file.write_text(NAMES.format(name=name, edition=""))
    cluster.deploy(file)
    assert client.start(f"{name}.job").result(TIMEOUT) == [False, False, None]


def test_a_stored_bundle_continues_its_roles_and_starts_none(cluster: Cluster, client: rekindle.Client, tmp_path: Path) -> None:
    name, file = f"stored-{uuid.uuid4().hex[:8]}", tmp_path / "app" / "stored.py"
    file.parent.mkdir()

    def deploy(is_stored: bool, **environment: str) -> None:
        file.write_text(BUNDLE.format(name=name, options={"edition": 2} if is_stored else {}, environment=json.dumps(environment)))
        cluster.deploy(file)

    def start(effect: str, status: str) -> Any:
        handle = client.start(f"{name}.job", str(tmp_path / effect))
        until(lambda: handle.status().status == status)
        return handle

    deploy(False, _REKINDLE_JOURNAL_EDITION="2")
    started = start("started", "waiting")
    deploy(True)
    started.upgrade()
    started.send("go")
    assert started.result(TIMEOUT, or_paused=True) == "done"

    new, cancelled = start("new", "paused"), start("cancelled", "paused")
    assert GUIDE in new.status().reason
    cancelled.cancel()
    until(lambda: cancelled.status().status == "cancelled")
    new.send("go")
    new.resume()
    with pytest.raises(rekindle.SessionPaused):
        new.result(TIMEOUT, or_paused=True)
    assert not (tmp_path / "new").exists()

    deploy(False)
    new.upgrade()
    new.resume()
    assert new.result(TIMEOUT, or_paused=True) == "done"


@pytest.mark.parametrize("is_stored", [True, False], ids=["stored", "new"])
def test_only_the_child_processes_of_a_stored_bundle_have_the_earlier_names(cluster: Cluster, client: rekindle.Client, tmp_path: Path, is_stored: bool) -> None:
    name, file = f"pool-{uuid.uuid4().hex[:8]}", tmp_path / "pooled.py"
    # As if a stored bundle had started the agent of the new one.
    file.write_text(POOL.format(name=name, is_stored=is_stored, environment={"_REKINDLE_STORED_BUNDLE": "1"}))
    cluster.deploy(file)
    assert client.start(f"{name}.job").result(TIMEOUT, or_paused=True) == [is_stored] * 3
