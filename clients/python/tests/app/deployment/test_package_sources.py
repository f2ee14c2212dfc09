"""Each package comes from the index that its project names. Both indexes are on loopback."""

import functools
import hashlib
import json
import shutil
import sys
import threading
import zipfile
from http.server import SimpleHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import pytest
import tomllib
from helpers.wheels import write_wheel
from packaging.requirements import Requirement

from tools.cluster import SDK, Commands

pytestmark = pytest.mark.slow

# The CLI and agents share the installer. The CLI uses it when an import fails, and this app then ends the command.
APP = """
import billing
import json, pathlib, sys
origins = {file.stem: file.read_text() for file in pathlib.Path(billing.__file__).parent.glob("*.origin")}
sys.exit("installed " + json.dumps(origins))
"""


class Project(Commands):
    def __init__(self, directory, url):
        super().__init__(directory / "project")
        self.cwd.mkdir()
        self.directory, self.private = directory, f"{url}/private"
        (directory / "bin").mkdir()
        (directory / "bin/python").symlink_to(sys._base_executable)
        (directory / "bin/uv").symlink_to(shutil.which("uv", path=Path(sys.executable).parent))
        variables = "PIP_INDEX_URL", "PIP_EXTRA_INDEX_URL", "UV_DEFAULT_INDEX", "UV_EXTRA_INDEX_URL"
        self.environment = dict.fromkeys(variables, f"{url}/public") | {
            "HOME": str(directory),
            "PATH": str(directory / "bin"),
            "PIP_CONFIG_FILE": "/dev/null",
            "PYTHONPATH": str(SDK),
            "REKINDLE_PYTHON": str(directory / "bin/python"),
            "XDG_CONFIG_DIRS": str(directory),
        }
        (directory / "uv").mkdir()
        (directory / "uv/uv.toml").touch()

    def remove_uv(self):
        (self.directory / "bin/uv").unlink()

    def publish(self, index, name, version="1.0", requires=()):
        """Returns the package's entry for poetry.lock."""
        (self.directory / index).mkdir(exist_ok=True)
        write_wheel(self.directory / index / name, name, requires, version)
        [file] = (self.directory / index / name).glob(f"{name}-{version}-*")
        with zipfile.ZipFile(file, "a") as wheel:
            wheel.writestr(f"{name}.origin", f"{index} {version}")
        source = f"source = {{type = 'legacy', url = '{self.private}', reference = 'own'}}\n" * (index == "private")
        files = f"files = [{{file = '{file.name}', hash = 'sha256:{hashlib.sha256(file.read_bytes()).hexdigest()}'}}]"
        return f"[[package]]\nname = '{name}'\nversion = '{version}'\n{files}\n{source}"

    def poetry(self, priority="explicit", dependencies="billing = {version = '*', source = 'own'}"):
        source = f"source = [{{name = 'own', url = '{self.private}', priority = '{priority}'}}]"
        return {"pyproject.toml": f"[tool.poetry]\nname = 'shop'\n{source}\n[tool.poetry.dependencies]\n{dependencies}"}

    def install(self, files):
        """Returns the origin of each installed package, or the error."""
        for name, text in (files | {"app.py": APP}).items():
            (self.cwd / name).write_text(text)
        error = self.cli("run", "app.py", status=1).stderr
        _, found, origins = error.partition("installed {")
        return json.loads("{" + origins) if found else error


@pytest.fixture
def project(tmp_path):
    handler = functools.partial(SimpleHTTPRequestHandler, directory=tmp_path)
    with ThreadingHTTPServer(("127.0.0.1", 0), handler) as server:
        threading.Thread(target=server.serve_forever, args=[0.01], daemon=True).start()
        project = Project(tmp_path, f"http://127.0.0.1:{server.server_port}")
        project.impostor = project.publish("public", "billing")
        project.publish("public", "billing", "9.0")
        yield project
        server.shutdown()


def without_hashes(lock):
    return "".join(line for line in lock.splitlines(True) if not line.startswith("files"))


@pytest.mark.parametrize("installer", ["uv", "pip"])
def test_locked_packages_come_from_their_own_sources(project, installer):
    if installer == "pip":
        project.remove_uv()
    project.publish("private", "common")
    project.publish("public", "ledger")
    lock = [
        project.publish("private", "billing", requires=["common", "ledger"]),
        "extras = {fast = ['speed (>=1)'], slow = ['unused']}\n[package.dependencies]\nledger = '*'\n",
        "common = [{version = '<2', markers = 'os_name == \"posix\"'}, {version = '2', markers = 'os_name == \"nt\"'}]\n",
        "speed = {version = '*', optional = true, markers = 'extra == \"fast\"'}\n",
        "unused = {version = '*', optional = true, markers = 'extra == \"slow\"'}\n",
        without_hashes(project.publish("private", "ledger")),
        *(project.publish("public", name) for name in ("common", "speed", "unused", "linter")),
        project.publish("public", "common", "2.0"),
    ]
    files = project.poetry(dependencies="billing = {version = '*', source = 'own', extras = ['fast']}")
    assert project.install(files | {"poetry.lock": "".join(lock)}) == {
        "billing": "private 1.0",
        "ledger": "private 1.0",
        "common": "public 1.0",
        "speed": "public 1.0",
    }


def test_a_locked_package_that_is_replaced_or_missing_is_not_installed(project):
    lock = project.publish("private", "billing")
    project.publish("private", "billing", requires=["other; os_name == 'nt'"])
    assert "Hash mismatch" in project.install(project.poetry() | {"poetry.lock": lock})
    shutil.rmtree(project.directory / "private")
    for text in (lock, without_hashes(lock)):
        assert "cannot install" in project.install({"poetry.lock": text})


def test_a_stale_lock_is_refused(project):
    assert "took `billing` from the source `own`" in project.install(project.poetry() | {"poetry.lock": project.impostor})
    assert "required `billing`" in project.install({"poetry.lock": "package = []"})
    newer = project.poetry(dependencies="billing = '>=2'")
    assert "`poetry lock`" in project.install(newer | {"poetry.lock": project.publish("private", "billing")})


def test_without_a_lock_only_one_source_is_used(project):
    project.publish("private", "billing")
    for priority in ("explicit", "supplemental"):
        assert "run `poetry lock`" in project.install(project.poetry(priority))
    assert project.install(project.poetry("primary")) == {"billing": "private 1.0"}


def test_the_sources_of_uv_are_honoured_or_refused(project):
    project.publish("private", "billing")
    head = "[project]\nname = 'shop'\nversion = '1'\ndependencies = ['billing']\n"
    index = f"[[tool.uv.index]]\nname = 'own'\nurl = '{project.private}'\n"
    bound = f"{head}{index}explicit = true\n[tool.uv.sources]\nbilling.index = 'own'"
    assert project.install({"pyproject.toml": bound}) == {"billing": "private 1.0"}
    project.remove_uv()
    assert "pip ignores `tool.uv.sources`" in project.install({"pyproject.toml": bound.replace("own", "other")})
    assert "pip ignores uv's `index`" in project.install({"pyproject.toml": head + index})
    assert "does not apply" in project.install({"pyproject.toml": bound, "requirements.txt": "billing==1.0"})


@pytest.mark.parametrize(
    "files",
    [
        {"requirements.txt": "Rekindle[MCP]>=0.3\nrekindle[langgraph]; os_name == 'nt'"},
        {"requirements.txt": "-r base.txt", "base.txt": "rekindle[mcp]"},
        {"pyproject.toml": "[project]\nname = 'shop'\nversion = '1'\ndependencies = ['rekindle[mcp]']"},
        {"pyproject.toml": "[tool.poetry.dependencies]\nrekindle = {version = '*', extras = ['mcp']}"},
    ],
)
def test_the_extras_of_rekindle_are_installed(project, files):
    [line] = tomllib.loads((SDK / "pyproject.toml").read_text())["project"]["optional-dependencies"]["mcp"]
    oldest = next(clause.version for clause in Requirement(line).specifier if clause.operator == ">=")
    project.publish("public", "mcp", oldest, requires=["billing"])
    for name in ("grpcio", "protobuf", "rekindle"):
        project.publish("public", name, "99")
    assert set(project.install(files)) == {"mcp", "billing", "grpcio", "protobuf"}
