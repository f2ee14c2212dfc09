"""Runs a `rekindle` binary: single commands, and a node with agents on loopback."""

import json
import os
import random
import signal
import socket
import subprocess
import sys
import time
import urllib.error
import urllib.request
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any, TypeVar

WORKLOAD = Path(__file__).parent / "workload"
TIMEOUT_S = 120
POLL_INTERVAL_S = 0.1
# A node flag that keeps a busy machine from adding recoveries.
LONG_LEASE = "--lease-ttl=60s"
# Independent of this checkout's path, because data directories that hold it are committed.
WORKER = '["/bin/sh", "-c", "exec \\"$COMPAT_PYTHON\\" \\"$COMPAT_WORKER\\""]'

T = TypeVar("T")


class CheckError(Exception):
    """The binary did not get far enough to be observed."""


def wait_for(what: str, probe: Callable[[], T | None]) -> T:
    """Returns the first result of `probe` that is true."""
    deadline = time.monotonic() + TIMEOUT_S
    while not (result := probe()):
        if time.monotonic() > deadline:
            raise CheckError(f"timed out waiting for {what}")
        time.sleep(POLL_INTERVAL_S)
    return result


def http(address: str, route: str, method: str = "GET", body: object = None) -> tuple[int, str]:
    """The status and text of the reply to one request."""
    data = None if body is None else json.dumps(body).encode()
    request = urllib.request.Request(f"http://{address}{route}", data, {"Host": "localhost"}, method=method)
    direct = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    try:
        with direct.open(request, timeout=TIMEOUT_S) as response:
            return response.status, response.read().decode()
    except urllib.error.HTTPError as error:
        return error.code, error.read().decode()


def deployment(top: str = "", command_b: str = WORKER, protocol: Path = WORKLOAD / "loop.scr") -> str:
    """The text of a deployment file for the workload."""
    mode_b = 'recovery = "checkpoint"' if command_b == WORKER else ""
    return (
        f"protocol = {json.dumps(str(protocol))}\n{top}\n"
        f'[roles.A]\ncommand = {WORKER}\nrecovery = "checkpoint"\n'
        f"[roles.B]\ncommand = {command_b}\n{mode_b}\n"
    )


class Cluster:
    """A binary with a scratch directory and a loopback address of its own."""

    def __init__(self, binary: Path, directory: Path, processes: ExitStack) -> None:
        self.binary, self.directory, self._processes = binary, directory, processes
        # Outgoing connections take their ports on 127.0.0.1, so a port that is free here stays free.
        self._host = f"127.84.{random.randrange(256)}.{random.randrange(1, 255)}"
        self._addresses: set[str] = set()
        self.endpoint = self.free_address()
        self.environment = {name: value for name, value in os.environ.items() if not name.startswith("REKINDLE_")}
        self.environment.update(
            COMPAT_DIR=str(directory),
            COMPAT_PYTHON=sys.executable,
            COMPAT_WORKER=str(WORKLOAD / "worker.py"),
            NO_COLOR="1",
            REKINDLE_TIMEOUT="30s",
            TMPDIR=str(directory),
            XDG_CACHE_HOME=str(directory / "cache"),
        )

    def free_address(self) -> str:
        """An address on which nothing listens."""
        while True:
            with socket.create_server((self._host, 0)) as server:
                address = f"{self._host}:{server.getsockname()[1]}"
            if address not in self._addresses:
                self._addresses.add(address)
                return address

    def run(self, *arguments: str) -> subprocess.CompletedProcess[str]:
        """Runs a command to its end."""
        with self._popen(arguments, subprocess.PIPE) as process:
            try:
                output, errors = process.communicate(timeout=TIMEOUT_S)
            except subprocess.TimeoutExpired:
                _end(process)
                raise CheckError(f"`rekindle {' '.join(arguments)}` did not end") from None
        return subprocess.CompletedProcess(arguments, process.returncode, output, errors)

    def query(self, *arguments: str) -> list[Any]:
        """The JSON lines of a command that has to succeed."""
        done = self.run(*arguments, "-o", "json")
        if done.returncode != 0:
            raise CheckError(f"`rekindle {' '.join(arguments)}` exited with {done.returncode}: {done.stderr}")
        return [json.loads(line) for line in done.stdout.splitlines()]

    def spawn(self, *arguments: str) -> subprocess.Popen[str]:
        """Starts a command that is ended with the cluster."""
        with open(self.directory / "log", "a") as log:
            process = self._popen(arguments, log.fileno())
        self._processes.callback(_end, process)
        return process

    def start_node(self, *flags: str) -> subprocess.Popen[str]:
        """Starts the only voter, and waits until it serves."""
        peers = f"1={self.endpoint}"
        node = self.spawn("node", "start", "--id=1", "--data-dir=node", "--peers", peers, *flags)
        self._wait_until_up(node, "the node", lambda: self.run("session", "list", "--timeout=1s").returncode == 0)
        return node

    def start_agent(self, name: str, *flags: str) -> subprocess.Popen[str]:
        """Starts an agent, and waits until the cluster knows it."""
        listen = self.free_address()
        agent = self.spawn("agent", "start", "--name", name, "--listen", listen, "--data-dir", name, *flags)
        self._wait_until_up(
            agent, f"agent {name}", lambda: listen in self.run("cluster", "status", "-o", "json").stdout
        )
        return agent

    def write(self, name: str, text: str) -> str:
        """Writes a file into the working directory of the commands, and returns its name."""
        (self.directory / name).write_text(text)
        return name

    def _wait_until_up(self, process: subprocess.Popen[str], what: str, is_up: Callable[[], bool]) -> None:
        wait_for(what, lambda: process.poll() is not None or is_up())
        if process.poll() is not None:
            raise CheckError(f"{what} exited with {process.returncode}")

    def _popen(self, arguments: tuple[str, ...], output: int) -> subprocess.Popen[str]:
        environment = {**self.environment, "REKINDLE_ENDPOINTS": self.endpoint}
        return subprocess.Popen(
            [self.binary, *arguments],
            cwd=self.directory,
            env=environment,
            stdin=subprocess.DEVNULL,
            stdout=output,
            stderr=output,
            text=True,
            start_new_session=True,
        )


@contextmanager
def scratch(binary: Path) -> Iterator[Cluster]:
    """A cluster without processes. Those that are started are ended, and its directory is removed, on exit."""
    with TemporaryDirectory(prefix="compat-", ignore_cleanup_errors=True) as directory, ExitStack() as processes:
        try:
            yield Cluster(binary.resolve(), Path(directory), processes)
        except CheckError as error:
            log = Path(directory, "log")
            tail = log.read_text(errors="replace")[-3000:] if log.exists() else ""
            raise CheckError(f"{error}\n{tail}") from None


def _end(process: subprocess.Popen[str]) -> None:
    if process.poll() is None:
        with suppress(ProcessLookupError):
            os.killpg(process.pid, signal.SIGKILL)
    process.wait()
