"""The first process of a worker's container, run here without one."""

import json
import os
import subprocess
import sys
import tempfile
from pathlib import Path

from tools.cluster import ROOT, until

RELAY = ROOT / "agent/src/shell/code/relay.py"


FOREVER = b"\xff" * 8


def start(lease, script, **variables):
    command = [sys.executable, RELAY, "", "", lease, sys.executable, "-c", script]
    return subprocess.Popen(command, env=variables, stdin=subprocess.PIPE, stderr=subprocess.PIPE)


def worker_environment(**variables):
    with tempfile.NamedTemporaryFile(buffering=0) as lease:
        lease.write(FOREVER)
        with start(lease.name, "import json, os; print(json.dumps(dict(os.environ)))", **variables) as relay:
            return json.loads(relay.stderr.read())


def test_a_worker_is_stopped_while_the_lease_is_expired():
    with tempfile.NamedTemporaryFile(buffering=0) as lease:
        lease.write(FOREVER)
        with start(lease.name, "import os; print(os.getpid(), flush=True); os.read(0, 1)") as relay:
            status = Path(f"/proc/{int(relay.stderr.readline())}/status")
            os.pwrite(lease.fileno(), (1).to_bytes(8, "little"), 0)
            until(lambda: "T (stopped)" in status.read_text())
            os.pwrite(lease.fileno(), FOREVER, 0)
            until(lambda: "T (stopped)" not in status.read_text())


def test_a_worker_has_a_user_and_a_writable_home(tmp_path):
    # Docker sets this home for a user that the image does not know.
    found = worker_environment(HOME="/", TMPDIR=str(tmp_path))
    assert found["USER"] and found["LOGNAME"] == found["USER"]
    assert Path(found["HOME"]).parent == tmp_path and os.access(found["HOME"], os.W_OK)


def test_a_configured_user_and_home_are_kept(tmp_path):
    found = worker_environment(HOME=str(tmp_path / "not-yet"), USER="ada")
    assert (found["USER"], found["HOME"]) == ("ada", str(tmp_path / "not-yet"))
