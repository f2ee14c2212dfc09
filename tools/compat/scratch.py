"""The cluster on which a binary is observed: one node with agents, in a scratch directory."""

import json
import subprocess
import sys
import urllib.error
import urllib.request
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

from tools.cluster import TIMEOUT, Cluster, ClusterError, until

WORKLOAD = Path(__file__).parent / "workload"
# A node flag that keeps a busy machine from adding recoveries.
LONG_LEASE = "--lease-ttl=60s"
# The feature level of the previous release.
LOWEST_SERVED_LEVEL = 12
# Independent of this checkout's path, because data directories that hold it are committed.
WORKER = '["/bin/sh", "-c", "exec \\"$COMPAT_PYTHON\\" \\"$COMPAT_WORKER\\""]'


def http(address: str, route: str, method: str = "GET", body: object = None) -> tuple[int, str]:
    """The status and text of the reply to one request."""
    data = None if body is None else json.dumps(body).encode()
    request = urllib.request.Request(f"http://{address}{route}", data, {"Host": "localhost"}, method=method)
    direct = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    try:
        with direct.open(request, timeout=TIMEOUT) as response:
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


class Scratch(Cluster):
    """Starts its processes only on request, with flags that every release accepts."""

    def __init__(self, binary: Path, directory: Path) -> None:
        super().__init__(directory, nodes=1, program=binary)
        self.environment.update(
            COMPAT_DIR=str(directory),
            COMPAT_PYTHON=sys.executable,
            COMPAT_WORKER=str(WORKLOAD / "worker.py"),
            NO_COLOR="1",
            TMPDIR=str(directory),
            XDG_CACHE_HOME=str(directory / "cache"),
        )

    def query(self, *arguments: str) -> list[Any]:
        """The JSON lines of a command that has to succeed."""
        return [json.loads(line) for line in self.cli(*arguments, "-o", "json").stdout.splitlines()]

    def add_node(self, *flags: str) -> subprocess.Popen[bytes]:
        """Starts the only voter, and waits until it serves."""
        peers = f"1={self.endpoints[0]}"
        node = self.spawn("node", "node", "start", "--id=1", "--data-dir=node", "--peers", peers, *flags)
        self.wait_for("node", lambda: self.run("session", "list", "--timeout=1s").returncode == 0)
        return node

    def add_agent(self, name: str, *flags: str) -> subprocess.Popen[bytes]:
        """Starts an agent, and waits until the cluster knows its new address."""
        listen = self.ports.reserve()
        agent = self.spawn(name, "agent", "start", "--name", name, "--listen", listen, "--data-dir", name, *flags)
        self.wait_for(name, lambda: listen in self.run("cluster", "status", "-o", "json").stdout)
        return agent

    def raise_level(self) -> None:
        """Puts the binary's highest feature level in force."""
        until(lambda: self.run("cluster", "level", "--raise").returncode == 0, "the feature level to be raised")

    def write(self, name: str, text: str) -> str:
        """Writes a file into the working directory of the commands, and returns its name."""
        (self.directory / name).write_text(text)
        return name


@contextmanager
def scratch(binary: Path) -> Iterator[Scratch]:
    """A cluster without processes. Those that are started are ended, and its directory is removed, on exit."""
    with (
        TemporaryDirectory(prefix="compat-", ignore_cleanup_errors=True) as directory,
        closing(Scratch(binary.resolve(), Path(directory))) as cluster,
    ):
        try:
            yield cluster
        except ClusterError as error:
            raise ClusterError("\n".join([str(error), *map(cluster.log_tail, cluster.processes)])) from None
