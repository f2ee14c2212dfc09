"""Commands on a system without a home or a temporary directory."""

import subprocess
import sys
from pathlib import Path

import pytest

from tools.cluster import TIMEOUT, Cluster, Commands

APP = """
import rekindle
app = rekindle.App("shop")

@app.workflow
async def greet(ctx):
    return "hello"
"""
# Unlike a directory without permissions, this also stops root.
NOWHERE = "/dev/null/nowhere"
WITHOUT_DIRECTORIES = {"HOME": NOWHERE, "XDG_CACHE_HOME": "", "TMPDIR": NOWHERE}


@pytest.fixture
def project(tmp_path: Path) -> Path:
    (tmp_path / "shop.py").write_text(APP)
    (tmp_path / "shop.js").write_text("")
    (tmp_path / "pyproject.toml").write_text('[project]\nname = "shop"\nversion = "1.0"\n')
    return tmp_path


@pytest.mark.parametrize("command", ["deploy shop.py", "test shop.py", "run shop.py", "worker shop.js", "test shop.js", "demo"])
def test_a_command_names_the_directory_that_it_needs(project: Path, command: str) -> None:
    message = Commands(project).cli(*command.split(), status=1, **WITHOUT_DIRECTORIES).stderr
    assert NOWHERE in message and "hint: set TMPDIR" in message


def test_a_python_worker_needs_no_directory(project: Path) -> None:
    with Cluster(project, nodes=1) as cluster, cluster.client() as client:
        cluster.environment |= WITHOUT_DIRECTORIES
        cluster.spawn("worker", "worker", "shop.py")
        cluster.wait_for("worker", lambda: "serving app" in cluster.log_tail("worker"))
        assert client.start("shop.greet").result(TIMEOUT) == "hello"


@pytest.mark.slow
def test_the_package_of_the_binary_is_unpacked_into_the_temporary_directory_for_a_worker(project: Path) -> None:
    subprocess.run([sys.executable, "-m", "venv", "--without-pip", project / "bare"], check=True)
    variables = WITHOUT_DIRECTORIES | {"REKINDLE_PYTHON": str(project / "bare/bin/python"), "PYTHONPATH": ""}
    commands = Commands(project)
    assert "hint: set XDG_CACHE_HOME or TMPDIR" in commands.cli("worker", "shop.py", status=1, **variables).stderr
    # Only the package can report this.
    assert "needs grpcio" in commands.run("worker", "shop.py", **variables | {"TMPDIR": str(project)}).stderr
