"""The three kinds of worker: how each starts a release, is killed, and runs a trial."""

from __future__ import annotations

import json
import subprocess
from abc import ABC, abstractmethod
from contextlib import ExitStack
from pathlib import Path

import rekindle
from tools.cluster import TIMEOUT, Cluster, ClusterError, Commands, until

from .judge import Verdict
from .projects import Project


class Host(ABC):
    """A cluster of one node, whose processes end with `stack`.

    Args:
        variables: Are added to the environment of all processes.
    """

    client: rekindle.Client
    _trial_command = "worker"

    def __init__(self, stack: ExitStack, binary: Path, project: Project, variables: dict[str, str]) -> None:
        self._stack, self._project, self._variables = stack, project, variables
        self._directory = project.file.parents[1]
        self._commands = Commands(project.file.parent, binary)
        self._commands.environment |= variables | {"REKINDLE": str(binary)}
        self._start_cluster()

    @abstractmethod
    def start(self, release: int) -> None:
        """Runs the project's code, with the release's number as its hash seed."""

    @abstractmethod
    def kill(self) -> None:
        """Kills the worker. No session advances until the next release starts."""

    def try_release(self, release: int) -> dict[str, Verdict]:
        """Returns the verdicts by session."""
        command = self._trial_command
        flags = ["--env", f"PYTHONHASHSEED={release}"] * (command == "deploy")
        done = self._commands.run(command, self._project.file, "--check", "-o", "json", *flags, PYTHONHASHSEED=str(release))
        if '"incompatible"' not in done.stdout:
            raise ClusterError(f"the trial failed:\n{done.stdout}{done.stderr}")
        report = json.loads(done.stdout)
        return {it["session"]: Verdict(it["verdict"], it["reason"]) for it in report["sessions"]}

    def _start_cluster(self) -> None:
        self._cluster = Cluster(self._directory, nodes=1, program=self._commands.binary)
        self._cluster.environment |= self._variables
        self._stack.enter_context(self._cluster).wait_for_agent()
        self._commands.endpoints = self._cluster.endpoints
        self.client = self._stack.enter_context(self._cluster.client())

    def _start_worker(self, command: list[str], release: int) -> None:
        log, environment = self._directory / "worker.log", self._commands.environment | {"PYTHONHASHSEED": str(release)}
        with log.open("ab") as output:
            worker = subprocess.Popen(
                command, cwd=self._commands.cwd, env=environment, stdin=subprocess.DEVNULL, stdout=output, stderr=output
            )
        self._worker = self._stack.enter_context(worker)
        self._stack.callback(worker.kill)

        def is_attached() -> bool:
            try:
                raise ClusterError(f"the worker exited with {worker.wait(1)}:\n{log.read_text()}")
            except subprocess.TimeoutExpired:
                apps = self._commands.json("app", "workers")["apps"]
                return any(row["name"].endswith(f":{worker.pid}") for app in apps for row in app["workers"])

        until(is_attached, "the worker")

    def _kill_worker(self) -> None:
        self._worker.kill()
        self._worker.wait()


class Hosted(Host):
    """Uploads each release. Sessions move only with `upgrade`."""

    _trial_command = "deploy"

    def start(self, release: int) -> None:
        self._commands.cli("deploy", self._project.file, "--env", f"PYTHONHASHSEED={release}")

    def kill(self) -> None:
        # The worker dies with its agent. The next agent would continue running sessions with the old code.
        self._cluster.kill("agent")
        self._commands.cli("session", "pause", "--status", "running")
        self._cluster.start_agent()
        until(lambda: not any(info.agent for info in self.client.list(status=["running", "paused"])), "the new agent")


class Attached(Host):
    """Runs `rekindle worker` with a version for each release. Sessions move by themselves, or are stranded."""

    def start(self, release: int) -> None:
        self._start_worker([str(self._commands.binary), "worker", str(self._project.file), f"--version={release}"], release)

    def kill(self) -> None:
        self._kill_worker()


class Embedded(Host):
    """Calls `app.serve` without endpoints or a version, so the new code replays all sessions. A kill stops the cluster."""

    def start(self, release: int) -> None:
        self._start_worker(self._project.serve_command, release)

    def kill(self) -> None:
        self._kill_worker()
        self._hold.close()
        self._start_cluster()

    def _start_cluster(self) -> None:
        self._commands.environment["REKINDLE_DIR"] = str(self._directory / "embedded")
        command = [str(self._commands.binary), "embedded", "--for-parent", "-o", "json"]
        holder = subprocess.Popen(command, env=self._commands.environment, stdin=subprocess.PIPE, stdout=subprocess.PIPE)
        self._hold = self._stack.enter_context(ExitStack())
        self._hold.callback(holder.communicate, b"\n", TIMEOUT)
        assert holder.stdout is not None
        address = json.loads(holder.stdout.readline())
        client = rekindle.Client(address["endpoints"], secret_file=address["secret_file"], timeout=TIMEOUT)
        self.client = self._hold.enter_context(client)


HOSTS: dict[str, type[Host]] = {"hosted": Hosted, "attached": Attached, "embedded": Embedded}
