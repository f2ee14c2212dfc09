"""The first process of a worker's container, run here without one."""

import json
import os
import subprocess
import sys
from pathlib import Path

RELAY = Path(__file__).resolve().parents[4] / "agent/src/apps/code/relay.py"


def worker_environment(**variables):
    command = [sys.executable, RELAY, "", sys.executable, "-c", "import json, os; print(json.dumps(dict(os.environ)))"]
    with subprocess.Popen(command, env=variables, stdin=subprocess.PIPE, stderr=subprocess.PIPE) as relay:
        return json.loads(relay.stderr.read())


def test_a_worker_has_a_user_and_a_writable_home(tmp_path):
    # Docker sets this home for a user that the image does not know.
    found = worker_environment(HOME="/", TMPDIR=str(tmp_path))
    assert found["USER"] and found["LOGNAME"] == found["USER"]
    assert Path(found["HOME"]).parent == tmp_path and os.access(found["HOME"], os.W_OK)


def test_a_configured_user_and_home_are_kept(tmp_path):
    found = worker_environment(HOME=str(tmp_path / "not-yet"), USER="ada")
    assert (found["USER"], found["HOME"]) == ("ada", str(tmp_path / "not-yet"))
