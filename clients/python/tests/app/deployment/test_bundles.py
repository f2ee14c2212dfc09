"""Code and dependencies travel to an agent that has neither, and that runs as another user if the tests run as root."""

import os
import shutil
from pathlib import Path

import pytest
from helpers.wheels import write_wheel

from tools.cluster import until

APP = """
import os, sys
import rekindle
import greeting

app = rekindle.App("{name}", protocol="hello.scr", max_restarts=0)

@app.role("a")
async def a(ctx):
    await ctx.send("b", "go")
    return {{"text": greeting.TEXT, "user": os.getuid(), "environment": sys.prefix, "directory": os.getcwd()}}

app.external("b")
"""


def write_app(directory, name, requirements="--no-index\n--find-links wheels\ngreeting==1.0\n"):
    directory.mkdir(mode=0o700)
    (directory / "hello.scr").write_text("global protocol Hello(role a, role b) { go() from a to b; }")
    (directory / "hello.py").write_text(APP.format(name=name))
    (directory / "requirements.txt").write_text(requirements)
    # No index has the `rekindle` that it requires.
    write_wheel(directory / "wheels", requires=["rekindle"])
    return directory / "hello.py"


def test_an_app_runs_with_its_dependency_after_its_source_is_deleted(host, tmp_path):
    file = write_app(tmp_path / "source", "travels")
    before = host.installations()
    assert "hello from a wheel" in host.cli("test", file).stdout
    host.cli("deploy", file)
    shutil.rmtree(file.parent)
    shutil.rmtree(host.directory / "deployer-cache")
    first = host.result("travels")
    assert (first["text"], first["user"]) == ("hello from a wheel", host.user)
    assert Path(first["environment"]).is_relative_to(host.directory / "agent")

    host.stop("agent")
    Path(first["directory"], "hello.py").write_text("damaged")
    host.start_agent()
    assert host.result("travels") == first
    assert host.installations() == before + 1


@pytest.mark.slow
def test_revisions_share_an_environment_and_old_code_is_collected(host, tmp_path):
    write_wheel(host.directory / "wheels")
    (host.directory / "wheels").chmod(0o755)
    next((host.directory / "wheels").iterdir()).chmod(0o644)
    file = write_app(tmp_path / "source", "changes")
    (file.parent / "requirements.txt").unlink()
    project = "[project]\nname = 'x'\nversion = '{}'\ndependencies = ['greeting']\n"
    results = []
    while not results or Path(results[0]["directory"]).exists():
        assert len(results) < 20, "the first revision's code is still there"
        (file.parent / "pyproject.toml").write_text(
            f"{project.format(len(results))}[tool.uv]\nno-index = true\nfind-links = ['{host.directory}/wheels']"
        )
        host.cli("deploy", file)
        results.append(host.result("changes"))
    assert len({result["environment"] for result in results}) == 1
    assert Path(results[-1]["directory"]).exists()


@pytest.mark.slow
def test_pip_installs_where_there_is_no_uv(host, tmp_path):
    host.cli("deploy", write_app(tmp_path / "source", "pip"), "--env", "PATH=/usr/bin:/bin")
    assert host.result("pip")["text"] == "hello from a wheel"


@pytest.mark.slow
def test_a_failed_installation_is_reported_with_its_cause(host, tmp_path):
    file = write_app(tmp_path / "source", "broken", "--no-index\nno-such-package\n")
    error = host.cli("deploy", file, status=1).stderr
    assert "cannot install the dependencies of requirements.txt" in error and "no-such-package" in error

    # Now the deployer can import the app, so only the agent finds out.
    (file.parent / "greeting.py").write_text("TEXT = ''")
    host.cli("deploy", file)
    host.cli("session", "start", "--app", "broken", "--session", "broken")
    until(lambda: host.json("session", "show", "broken")["status"] == "paused")
    shown = host.cli("session", "show", "broken").stdout
    assert "cannot install the dependencies of requirements.txt" in shown and "no-such-package" in shown

    host.cli("deploy", file, "--env", "REKINDLE_INSTALL_DEPENDENCIES=0")
    assert host.result("broken")["text"] == ""


def test_deploy_refuses_what_reaches_outside_the_directory(host, tmp_path):
    file = write_app(tmp_path / "source", "escapes", "-e ../library\n")
    (tmp_path / "shared.py").write_text("TEXT = 'shared'")
    (file.parent / "greeting.py").symlink_to("../shared.py")
    assert "greeting.py is a link to" in host.cli("deploy", file, status=1).stderr
    (file.parent / ".rekindleignore").write_text("!/greeting.py\n")
    assert "refers to ../library, which is outside" in host.cli("deploy", file, status=1).stderr
    (file.parent / "requirements.txt").write_text("rekindle\n")
    host.cli("deploy", file)
    assert host.result("escapes")["text"] == "shared"


@pytest.mark.slow
def test_a_large_bundle_needs_the_blob_store_and_leaves_it_with_its_revision(host, tmp_path):
    file = write_app(tmp_path / "source", "large", "")
    (file.parent / "greeting.py").write_text("import os; TEXT = os.path.getsize('weights.bin')")
    (file.parent / "weights.bin").write_bytes(os.urandom(7 << 20))
    error = host.cli("deploy", file, status=1).stderr
    assert "largest files are weights.bin" in error and "--blobs" in error

    host.stop("agent")
    host.start_agent("agent", "--blobs", f"file://{host.directory}/blobs")
    assert "deployed large, version code-" in host.cli("deploy", file).stdout
    assert not host.json("deploy", file)["created"]
    assert host.result("large")["text"] == 7 << 20
    [uploads] = host.directory.glob("blobs/*-apps/uploads")
    host.cli("app", "delete", "large")
    until(lambda: not uploads.exists())
