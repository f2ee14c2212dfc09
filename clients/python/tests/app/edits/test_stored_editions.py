"""Every new role follows the same rules. The option `edition` only lets stored bundles import."""

import json
import uuid
from pathlib import Path
from typing import Any

import pytest

import rekindle
from rekindle import testing
from tools.cluster import TIMEOUT, Cluster, until

GUIDE = '"From 0.8.0" in the upgrade guide, docs/guides/operating/upgrades.md'

# Only the workers see the option, as if an earlier release had accepted the bundle.
BUNDLE = """
import pathlib, sys, rekindle
is_stored = "describe" not in sys.argv and {is_stored}
app = rekindle.App({name!r}, edition=2 if is_stored else None, evict_after=0.01, environment={environment})

@app.workflow
async def job(ctx, file: str):
    await ctx.signal("go")
    await ctx.step("touch", pathlib.Path.touch, pathlib.Path(file))
    return "done"
"""


async def main(ctx: rekindle.Context) -> None:
    pass


def manifest(**options: Any) -> dict[str, Any]:
    app = rekindle.App("shop", **options)
    app.workflow(main)
    return app.manifest(__file__)


def test_the_safe_settings_are_the_defaults_and_options_win() -> None:
    assert manifest() == manifest(edition=3) == manifest(commit="pipelined", on_orphan="pause")
    chosen = manifest(commit="sync", on_orphan="report")
    assert (chosen["commit"], chosen["on_orphan"]) == ("sync", "report")
    assert not {"commit", "on_orphan"} & chosen["workflows"]["main"].keys()


@pytest.mark.parametrize("edition", [0, 4, "3", True])
def test_an_unknown_edition_does_not_import(edition: Any) -> None:
    with pytest.raises(rekindle.AppError, match="remove it"):
        rekindle.App("shop", edition=edition)


@pytest.mark.parametrize("edition", [1, 2])
@pytest.mark.parametrize("owner", ["app", "workflow"])
def test_an_earlier_edition_imports_but_is_not_served_or_tested(cluster: Cluster, edition: Any, owner: str) -> None:
    app = rekindle.App("shop", edition=edition if owner == "app" else None)
    app.workflow(edition=edition if owner == "workflow" else None)(main)
    with pytest.raises(rekindle.AppError, match=f"(?s)`edition={edition}`.*{GUIDE}"), app.serve(endpoints=cluster.endpoints):
        pass
    with pytest.raises(rekindle.AppError, match=GUIDE):
        testing.run(app)


@pytest.mark.parametrize("command", ["deploy", "run"])
def test_the_commands_refuse_an_earlier_edition(cluster: Cluster, tmp_path: Path, command: str) -> None:
    (file := tmp_path / "old.py").write_text("import rekindle\napp = rekindle.App('old', edition=1)\n@app.workflow\nasync def job(ctx): pass\n")
    assert GUIDE in cluster.cli(command, file, status=1).stderr


def test_a_stored_bundle_continues_its_roles_and_starts_none(cluster: Cluster, client: rekindle.Client, tmp_path: Path) -> None:
    name, file = f"stored-{uuid.uuid4().hex[:8]}", tmp_path / "app" / "stored.py"
    file.parent.mkdir()

    def deploy(is_stored: bool, **environment: str) -> None:
        file.write_text(BUNDLE.format(name=name, is_stored=is_stored, environment=json.dumps(environment)))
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
