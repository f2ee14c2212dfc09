"""Projects as uv and Poetry lay them out, deployed to an agent that cannot read their directory."""

import json
import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest
from helpers.wheels import write_wheel

from tools.cluster import SDK, Dev, binary, cli, environment

pytestmark = pytest.mark.slow

PROTOCOL = "global protocol Hello(role a, role b) { go() from a to b; }"
APP = """
import os
from importlib.metadata import version
import rekindle
{imports}

app = rekindle.App("{name}", protocol="hello.scr", max_restarts=0)
other = rekindle.App("other", protocol="hello.scr")

@app.role("a")
async def a(ctx):
    await ctx.send("b", "go")
    return {result}

app.external("b")
"""
# A build backend that needs no index. Its editable wheel points to the directory in which it was built.
BACKEND = """
import os, zipfile

def build_editable(directory, config_settings=None, metadata_directory=None):
    with zipfile.ZipFile(f"{directory}/library-1.0-py3-none-any.whl", "w") as wheel:
        wheel.writestr("library.pth", os.getcwd())
        wheel.writestr("library-1.0.dist-info/METADATA", "Metadata-Version: 2.1\\nName: library\\nVersion: 1.0\\n")
        wheel.writestr("library-1.0.dist-info/WHEEL", "Wheel-Version: 1.0\\nRoot-Is-Purelib: true\\nTag: py3-none-any\\n")
        wheel.writestr("library-1.0.dist-info/RECORD", "")
    return "library-1.0-py3-none-any.whl"
"""
BUILD = "[build-system]\nrequires = []\nbuild-backend = 'backend'\nbackend-path = ['.']"
LIBRARY = {"lib/pyproject.toml": f"[project]\nname = 'library'\nversion = '1.0'\n{BUILD}", "lib/backend.py": BACKEND}


def write(directory, files):
    for name, text in files.items():
        (directory / name).parent.mkdir(parents=True, exist_ok=True)
        (directory / name).write_text(text)


def write_flow(package, name, imports, result):
    write(package, {"flow.py": APP.format(name=name, imports=imports, result=result), "hello.scr": PROTOCOL})


def uv(directory, *arguments):
    command = [shutil.which("uv", path=Path(sys.executable).parent), *arguments, "--offline", "--no-cache"]
    subprocess.run([*command, "--python", "/usr/bin/python3"], cwd=directory, check=True, capture_output=True)


def shared_wheels(host):
    """A directory with the package `greeting` in the versions 1.0 and 1.1, which the agent can read."""
    wheels = host.directory / "index"
    write_wheel(wheels)
    write_wheel(wheels, version="1.1")
    for path in (wheels, *wheels.iterdir()):
        path.chmod(0o755)
    return wheels


def deploy_with(host, directory, **variables):
    """Sets the variables for the deployer and for the agent."""
    flags = [f"--env={name}={value}" for name, value in variables.items()]
    host.cli("deploy", f"{directory}/flow.py:app", *flags, **variables)


def test_a_package_from_uv_init_deploys_by_module_and_by_file(host, tmp_path, monkeypatch):
    uv(tmp_path, "init", "--package", "--vcs", "none", "shop")
    project = tmp_path / "shop"
    write_flow(project / "src/shop", "shop", "from . import types", '[types.TEXT, __name__, version("shop"), *SEEN]')
    write(
        project,
        {
            # It must not shadow the standard library.
            "src/shop/types.py": "TEXT = 'mine'",
            "src/shop/flow.py": (project / "src/shop/flow.py").read_text() + "SEEN = sorted(os.listdir())",
            ".gitignore": "*\n!*/\n!*.*\n",
            ".env": "KEY=secret",
            "server.key": "secret",
        },
    )
    monkeypatch.chdir(project)
    assert ".env is left out" in host.cli("deploy", "shop.flow:app").stderr
    assert "its apps are: app, other" in host.cli("deploy", "shop.flow:ap", status=1).stderr
    assert "no module `shop.flo`" in host.cli("deploy", "shop.flo:app", status=1).stderr
    assert '"mine"' in host.cli("test", "shop.flow:app").stdout
    monkeypatch.chdir(tmp_path)
    assert not host.json("deploy", "shop/src/shop/flow.py:app")["created"]
    shutil.rmtree(project)
    assert host.result("shop") == ["mine", "shop.flow", "0.1.0", "README.md", "pyproject.toml", "src"]


def test_a_poetry_project_gets_its_locked_versions_from_the_index_of_pip(host, tmp_path):
    write_flow(tmp_path / "till", "poetry", "import greeting, till.flow", 'version("greeting")')
    project = (
        "[tool.poetry]\nname = 'till'\nversion = '2'\n[tool.poetry.dependencies]\npython = '^3.10'\ngreeting = '^1'"
    )
    lock = "[[package]]\nname = 'greeting'\nversion = '1.0'"
    write(tmp_path, {"till/__init__.py": "", "pyproject.toml": project, "poetry.lock": lock})
    pip = host.directory / "pip.conf"
    pip.write_text(f"[global]\nno-index = yes\nfind-links =\n    {shared_wheels(host)}\n")
    pip.chmod(0o644)
    deployer = {"PIP_CONFIG_FILE": str(pip), "PIP_FIND_LINKS": ""}
    host.cli("deploy", f"{tmp_path}/till/flow.py:app", "--env", f"PIP_CONFIG_FILE={pip}", **deployer)
    shutil.rmtree(tmp_path / "till")
    assert host.result("poetry") == "1.0"


def test_a_new_revision_of_a_workspace_runs_the_new_library(host, tmp_path):
    write_flow(tmp_path / "apps/store", "workspace", "import library", "library.TEXT")
    store = "[project]\nname = 'store'\nversion = '1'\ndependencies = ['library']"
    write(
        tmp_path,
        {
            "pyproject.toml": "[tool.uv]\nworkspace.members = ['apps/*', 'lib']\nsources.library.workspace = true",
            "apps/store/pyproject.toml": store,
            **LIBRARY,
        },
    )
    uv(tmp_path, "lock")
    app = f"{tmp_path}/apps/store/flow.py:app"
    for text in ("old", "new"):
        write(tmp_path, {"lib/library.py": f"TEXT = {text!r}"})
        host.cli("deploy", app)
        assert host.result("workspace") == text

    write(tmp_path, {"apps/store/pyproject.toml": store.replace("'library'", "'library', 'greeting'")})
    # The deployer either lacks a module, or has them all.
    for path in (str(SDK), f"{SDK}:{tmp_path}/lib"):
        error = host.cli("deploy", app, status=1, PYTHONPATH=path).stderr
        assert "uv.lock is out of date" in error and "`greeting`" in error and "uv lock" in error


def test_a_wildcard_in_gitignore_uploads_no_credentials(host, tmp_path):
    write_flow(tmp_path, "wildcard", "", "sorted(set(os.listdir()) - {'__pycache__'})")
    write(tmp_path, {".gitignore": "*\n!*/\n!*.*\n", ".env": "KEY=secret", "server.key": "secret"})
    host.cli("deploy", f"{tmp_path}/flow.py:app")
    assert host.result("wildcard") == ["flow.py", "hello.scr"]


def test_uv_installs_requirements_from_the_index_of_pip(host, tmp_path):
    write_flow(tmp_path, "index", "import greeting", 'version("greeting")')
    write(tmp_path, {"requirements.txt": "greeting"})
    deploy_with(host, tmp_path, PIP_FIND_LINKS=str(shared_wheels(host)))
    assert host.result("index") == "1.1"


def test_a_stale_lock_file_is_named_as_the_cause_of_a_missing_module(host, tmp_path):
    project = "[project]\nname = 'stale'\nversion = '1'\n"
    write(tmp_path, {"pyproject.toml": project})
    uv(tmp_path, "lock")
    write(tmp_path, {"pyproject.toml": f"{project}dependencies = ['greeting']"})
    write_flow(tmp_path, "stale", "import greeting", "None")
    assert "uv.lock is out of date" in host.cli("deploy", f"{tmp_path}/flow.py:app", status=1).stderr


def test_the_dependencies_of_poetry_are_installed(host, tmp_path):
    write_flow(tmp_path, "flat", "import greeting", 'version("greeting")')
    write(tmp_path, {"pyproject.toml": "[tool.poetry]\nname = 'flat'\n[tool.poetry.dependencies]\ngreeting = '~1.0'"})
    deploy_with(host, tmp_path, UV_FIND_LINKS=str(shared_wheels(host)))
    assert host.result("flat") == "1.0"


def test_an_app_at_the_root_of_a_workspace_runs_the_new_library(host, tmp_path):
    write_flow(tmp_path, "root", "import library", "library.TEXT")
    project = "[project]\nname = 'root'\nversion = '1'\ndependencies = ['library']\n"
    workspace = "[tool.uv]\nworkspace.members = ['lib']\nsources.library.workspace = true"
    write(tmp_path, {"pyproject.toml": project + workspace, **LIBRARY})
    uv(tmp_path, "lock")
    for text in ("old", "new"):
        write(tmp_path, {"lib/library.py": f"TEXT = {text!r}"})
        host.cli("deploy", f"{tmp_path}/flow.py:app")
        assert host.result("root") == text


def test_run_and_dev_load_the_env_file(tmp_path):
    write_flow(tmp_path / "src/shop", "shop", 'A = os.environ["A"]', '[A, os.environ["B"], os.environ["C"]]')
    write(tmp_path, {"pyproject.toml": "[project]\nname = 'shop'", ".env": "A=file\nB=file\nC=file"})
    command = [binary(), "run", "shop.flow:app", "--env", "C=flag"]
    run = subprocess.run(command, cwd=tmp_path, env=environment(B="shell"), stdout=subprocess.PIPE, check=True)
    assert json.loads(run.stdout) == ["file", "shell", "flag"]

    with Dev(f"{tmp_path}/src/shop/flow.py:app") as server:
        os.replace(tmp_path / ".env", tmp_path / ".old")
        write(tmp_path, {".env": "A=1\nB=2\nC='3 4'"})
        while server.event()["event"] != "deployed":
            pass
        assert json.loads(server.cli("session", "start", "--app", "shop", "--wait").stdout) == ["1", "2", "3 4"]


def test_a_trailing_comma_is_named():
    for text in ('{"a": 1,}', "[1,\n]"):
        assert "trailing comma" in cli("session", "start", "--app", "shop", "--input", text, status=2).stderr
