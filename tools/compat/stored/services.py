"""Runs `workload/front-desk/service.py` with the SDK that this process would import."""

import subprocess
import sys
from importlib.resources import files
from pathlib import Path

from tools.cluster import TIMEOUT, ClusterError

from ..scratch import Scratch


def serve(cluster: Scratch, version: str) -> None:
    """Starts a worker as the process `version`, and waits until it is attached."""
    _spawn(cluster, version)
    wait_for_worker(cluster, version)


def run(cluster: Scratch, command: str, *arguments: str) -> None:
    """Runs one of its commands that end."""
    if status := _spawn(cluster, command, *arguments).wait(TIMEOUT):
        raise ClusterError(f"`service.py {command}` exited with {status}")


def wait_for_worker(cluster: Scratch, version: str) -> None:
    """Waits until the process `version` is listed as a worker of that version."""

    def is_attached() -> bool:
        apps = cluster.json("app", "workers")["apps"]
        return any(worker["version"] == version for app in apps for worker in app["workers"])

    cluster.wait_for(version, is_attached)


def _spawn(cluster: Scratch, name: str, *arguments: str) -> subprocess.Popen[bytes]:
    sdk = Path(str(files("rekindle"))).parent
    environment = cluster.environment | {"PYTHONPATH": str(sdk), "REKINDLE": str(cluster.binary)}
    if (cluster.directory / ".rekindle/cluster").exists():
        del environment["REKINDLE_ENDPOINTS"], environment["REKINDLE_SECRET_FILE"]
    command = [sys.executable, "front-desk/service.py", name, *arguments]
    with open(cluster.directory / f"{name}.log", "ab") as log:
        cluster.processes[name] = cluster.launch(command, env=environment, stdout=log, stderr=log)
    return cluster.processes[name]
