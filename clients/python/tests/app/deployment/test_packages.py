"""`tools/packaging/dist.sh` with the binary under test. `tools/packaging/check.sh` tries all routes with a release."""

import json
import os
import platform
import re
import subprocess
import sys
from pathlib import Path

import pytest

import rekindle
from tools.cluster import ROOT, binary


def output(*command, **options):
    return subprocess.run(command, stdout=subprocess.PIPE, text=True, check=True, **options).stdout


@pytest.mark.slow
def test_the_wheel_runs_a_new_project_outside_the_checkout(tmp_path):
    tools = {**os.environ, "PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}"}
    output(ROOT / "tools/packaging/dist.sh", binary(), tmp_path / "dist", "wheel", env=tools)
    [wheel] = (tmp_path / "dist").glob(f"rekindle-{rekindle.__version__}-py3-none-manylinux*.whl")
    # RHEL 9 and Amazon Linux 2023 have glibc 2.34. Releases are built with at most Debian 12's, since later ones add symbols.
    if int(platform.libc_ver()[1].split(".")[1]) <= 36:
        assert int(re.search(r"manylinux_2_(\d+)", wheel.name)[1]) <= 34
    output("sha256sum", "--check", "SHA256SUMS", cwd=wheel.parent)
    venv = tmp_path / "venv"
    output(sys.executable, "-m", "venv", "--without-pip", venv)
    output("uv", "pip", "install", "--no-deps", "--no-cache", "--python", venv / "bin/python", wheel, env=tools)
    assert "librocksdb-sys" in next(venv.rglob("LICENSE-THIRD-PARTY")).read_text()

    # The environment is not activated.
    user = {"cwd": tmp_path, "env": {"PATH": "/usr/bin:/bin"}}
    output(venv / "bin/rekindle", "init", "hello", **user)
    script = "import rekindle_worker, test_app; test_app.test_the_card_is_charged()"
    output(venv / "bin/python", "-c", script, cwd=tmp_path / "hello", env=user["env"])
    user["env"]["VIRTUAL_ENV"] = str(venv)
    assert json.loads(output(venv / "bin/rekindle", "run", "hello/app.py", **user)) == "book: paid 42"


def test_all_packages_agree_on_the_version_and_the_dependencies():
    assert f'appVersion: "{rekindle.__version__}"' in (ROOT / "tools/packaging/helm/rekindle/Chart.yaml").read_text()

    def dependencies(directory):
        line = re.search(r"^dependencies = (.*)", (directory / "pyproject.toml").read_text(), re.MULTILINE)[1]
        return [requirement.partition(";")[0] for requirement in json.loads(line)]

    assert dependencies(ROOT) == dependencies(ROOT / "clients/python")
