"""Runs the workers of one app in several versions, and checks its releases."""

import json
import subprocess
from pathlib import Path
from typing import Any

from tools.cluster import TIMEOUT, Cluster, until

HEAD = """
import os, rekindle
app = rekindle.App({name!r}, protocol=rekindle.Protocol({protocol!r}), evict_after=0.05)

@rekindle.step
def note(effect):
    with open({effects!r}, "a") as file:
        file.write(effect + "\\n")
"""


class Releases:
    def __init__(self, cluster: Cluster, directory: Path, name: str) -> None:
        self.cluster, self.directory, self.name = cluster, directory, name
        self.workers: list[subprocess.Popen[bytes]] = []

    def write(self, label: str, protocol: str, code: str) -> Path:
        file = self.directory / label / "app.py"
        file.parent.mkdir()
        file.write_text(HEAD.format(name=self.name, protocol=protocol, effects=str(self.directory / "effects")) + code)
        return file

    def serve(self, file: Path, *flags: str) -> subprocess.Popen[bytes]:
        """The version is the name of the file's directory."""
        command = [self.cluster.binary, "worker", file, "--version", file.parent.name, *flags]
        with open(file.with_suffix(".log"), "a") as log:
            worker = subprocess.Popen(
                command, env=self.cluster.environment, stdin=subprocess.DEVNULL, stdout=log, stderr=log
            )
        self.workers.append(worker)
        until(lambda: f":{worker.pid} " in self.cluster.run("app", "workers", self.name).stdout)
        return worker

    def check(self, file: Path, *flags: str, status: int = 0) -> Any:
        done = self.cluster.run("worker", file, "--check", "-o", "json", *flags)
        assert done.returncode == status, done
        return json.loads(done.stdout)

    def describe(self) -> Any:
        [app] = self.cluster.json("app", "workers", self.name)["apps"]
        return app

    def effects(self) -> list[str]:
        file = self.directory / "effects"
        return file.read_text().splitlines() if file.exists() else []

    def close(self) -> None:
        for worker in self.workers:
            worker.kill()
            worker.wait()


def stop(worker: subprocess.Popen[bytes]) -> None:
    worker.terminate()
    worker.wait(TIMEOUT)


def verdicts(report: Any) -> dict[str, str]:
    return {each["session"]: each["verdict"] for each in report["sessions"]}
