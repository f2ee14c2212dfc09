"""Nodes and agents as separate processes, which a caller can configure, kill and restart."""

import re
import subprocess
import urllib.request
from collections import defaultdict
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any, TYPE_CHECKING, TypeVar

from .commands import Argument, Commands
from .errors import ClusterError
from .ports import Ports
from .waiting import TIMEOUT, until

if TYPE_CHECKING:
    from typing import Self

# A slow machine must not look like a failure.
_TOLERANT_TIMING = ("--lease-ttl", "60s", "--heartbeat", "200ms", "--election-timeout", "1s")
# So every test with a waiting session also tests offloading. Earlier releases lack the flag.
_OFFLOAD_EVERY_WAIT = ("--offload-after", "0s")
_LOG_TAIL_CHARACTERS = 3000

# The number of a node, or the name of any other process.
Name = int | str
T = TypeVar("T")


class Cluster(Commands):
    """Starts its nodes and agents when a `with` block begins, and kills all its processes when the block ends.

    Args:
        directory: Holds `NAME.log` for each process, `nNUMBER/` for each node and `NAME/` for each agent.
        agents: The names of the first agents.
        secure: Requires TLS, and the secret in `tls/secret` or a token.
        snapshot: A backup from which the only node is restored. Its sessions are paused until `resume_restored`.
        blobs: The directory of the agents' blob store.
        timing: The nodes' flags for leases and elections. Benchmarks pass none, to measure the defaults.
        program: A binary other than the one under test.
    """

    def __init__(
        self,
        directory: Path,
        *,
        nodes: int = 3,
        agents: Sequence[str] = ("agent",),
        secure: bool = False,
        snapshot: Path | None = None,
        blobs: Path | None = None,
        node_flags: Sequence[str] = (),
        timing: Sequence[str] = _TOLERANT_TIMING,
        program: Path | None = None,
    ) -> None:
        super().__init__(directory, program)
        self.directory = directory
        self.secure = secure
        self.blobs = blobs
        self.node_flags = node_flags
        self.ports = Ports()
        self.endpoints = [self.ports.reserve() for _ in range(nodes)]
        self.metrics_addresses: dict[Name, str] = defaultdict(self.ports.reserve)
        self.processes: dict[Name, subprocess.Popen[bytes]] = {}
        self._first_agents = agents
        self._snapshot = snapshot
        self.restore_output = ""
        self._timing = timing
        self._offloading = _OFFLOAD_EVERY_WAIT if program is None and timing else ()

    def __enter__(self) -> "Self":
        try:
            self._start()
        except BaseException:
            self.close()
            raise
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        """Kills all processes and releases their ports."""
        self.kill(*reversed(self.processes))
        self.ports.close()

    def start_node(self, number: int, *flags: Argument) -> None:
        """Starts one of the initial nodes, which are numbered from 1."""
        peers = ",".join(f"{peer}={endpoint}" for peer, endpoint in enumerate(self.endpoints, 1))
        identity = ["--id", str(number), "--peers", peers, "--data-dir", f"n{number}"]
        offloading = () if "--offload-after" in (*self.node_flags, *flags) else self._offloading
        self._serve(number, "node", *identity, *self._timing, *offloading, *self.node_flags, *flags)

    def start_printed_node(self, name: Name, printed: str) -> None:
        """Starts a node with the command that `cluster snapshot restore` or `cluster rebuild` printed."""
        flags = re.findall(r"rekindle node start (.*)", printed)[0]
        self.restore_output = printed
        self._serve(name, "node", *flags.split(), *self._timing)

    def resume_restored(self, *flags: Argument) -> None:
        """Resumes the sessions with the command that the restore printed."""
        self.cli("session", "resume", *re.findall(r"rekindle session resume (.*)", self.restore_output)[0].split(), *flags)

    def start_agent(self, name: str = "agent", *flags: Argument, listen: str = "127.0.0.1:0") -> None:
        """Starts an agent. If it has run before, its earlier lease ends when it attaches."""
        identity = ["--name", name, "--listen", listen, "--data-dir", name]
        self._serve(name, "agent", *identity, *self._blob_flags(), *flags)

    def restart_node(self, number: int) -> None:
        """Kills a node and starts it on the same data."""
        self.kill(number)
        self.start_node(number)

    def restart_agent(self, name: str = "agent") -> None:
        """Kills an agent and starts it on the same data."""
        self.kill(name)
        self.start_agent(name)

    def kill(self, *names: Name) -> None:
        """Sends SIGKILL to each process, and waits for its exit."""
        for name in names:
            self.processes[name].kill()
            self.processes[name].wait()

    def stop(self, name: Name) -> int:
        """Sends SIGTERM to a process, and returns its exit status."""
        self.processes[name].terminate()
        return self.processes[name].wait(TIMEOUT)

    def spawn(self, name: Name, *arguments: Argument) -> subprocess.Popen[bytes]:
        """Starts any command of the binary as a process of this cluster."""
        if name in self.processes and self.processes[name].poll() is None:
            raise ClusterError(f"process {name} is already running")
        with open(self.directory / f"{name}.log", "ab") as log:
            command = [str(self.binary), *map(str, arguments)]
            self.processes[name] = self.launch(command, env=self.environment, stdout=log, stderr=log)
        return self.processes[name]

    def launch(self, command: list[str], **options: Any) -> subprocess.Popen[bytes]:
        """Creates a process. A subclass may wrap the command, or change the options of `Popen`."""
        return subprocess.Popen(command, cwd=self.directory, stdin=subprocess.DEVNULL, **options)

    def wait_for(self, name: Name, condition: Callable[[], T | None]) -> T:
        """Returns the first true value of `condition`. Fails at once if the process exits."""

        def probe() -> T | None:
            if (status := self.processes[name].poll()) is not None:
                raise ClusterError(f"process {name} exited with {status}:\n{self.log_tail(name)}")
            return condition()

        return until(probe, f"process {name}")

    def wait_for_agent(self, name: str = "agent") -> None:
        """Waits until the cluster lists an agent."""
        self.wait_for(name, lambda: any(row["agent"] == name for row in self.json("agent", "list")["agents"]))

    def leader(self) -> int:
        """Waits for a leader, and returns its number."""
        return int(until(lambda: self.json("cluster", "status")["leader_id"], "a leader"))

    def log_tail(self, name: Name) -> str:
        """The end of a process's output."""
        return (self.directory / f"{name}.log").read_text(errors="replace")[-_LOG_TAIL_CHARACTERS:]

    def metrics(self, name: Name) -> dict[str, float]:
        """Waits until a node or agent serves its metrics, and returns the value of each series."""
        return self.wait_for(name, lambda: self.scrape(name))

    def scrape(self, name: Name, timeout: float = TIMEOUT) -> dict[str, float]:
        """Returns the metrics of a node or agent, or none if it does not answer."""
        direct = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        try:
            with direct.open(f"http://{self.metrics_addresses[name]}/metrics", timeout=timeout) as reply:
                lines = reply.read().decode().splitlines()
        except OSError:
            return {}
        samples = (line.rsplit(" ", 1) for line in lines if not line.startswith("#"))
        return {series: float(value) for series, value in samples}

    def _start(self) -> None:
        if self.secure:
            self.cli("tls", "create", "tls", "--host", "127.0.0.1")
            self.environment["REKINDLE_SECRET_FILE"] = str(self.directory / "tls" / "secret")
            self.environment["REKINDLE_TLS_DIR"] = str(self.directory / "tls" / "client")
        if self._snapshot:
            target = ["--data-dir", "restored", "--at", *self.endpoints, *self._blob_flags()]
            printed = self.cli("cluster", "snapshot", "restore", self._snapshot, *target).stdout
            self.start_printed_node("restored", printed)
        else:
            for number in range(1, len(self.endpoints) + 1):
                self.start_node(number)
        for name in self._first_agents:
            self.start_agent(name)

    def _serve(self, name: Name, kind: str, *flags: Argument) -> None:
        tls = ["--tls-dir", f"tls/{kind}"] if self.secure and "--tls-dir" not in flags else []
        self.spawn(name, kind, "start", *flags, *tls, "--metrics", self.metrics_addresses[name])

    def _blob_flags(self) -> list[str]:
        return ["--blobs", f"file://{self.blobs}"] if self.blobs else []
