"""The asynchronous view that benchmarks have of a `tools.cluster.Cluster` with default settings."""

import argparse
import asyncio
import json
import os
import subprocess
import sys
import time
from pathlib import Path
from typing import Any

import grpc
import psutil
from rekindle.client import apps_pb2

from harness import processes, sandbox
from tools import cluster

NODES = (1, 2, 3)
PROGRAMS = sandbox.ROOT / "programs"


def endpoint(node: int) -> str:
    """Fixed, because the sandbox has its own network, and some checks hand nodes from one cluster to the next."""
    return f"127.0.0.1:{7100 + node}"


class _AccountedServers(cluster.Cluster):
    """Its processes count towards the groups `nodes` and `agents`."""

    def launch(self, command: list[str], **options: Any) -> subprocess.Popen[bytes]:
        return processes.account(f"{command[1]}s", super().launch(command, **options))


class Cluster:
    def __init__(
        self, options: argparse.Namespace, blobs: bool = False, directory: str = ".", port_offset: int = 0
    ) -> None:
        """A cluster that runs beside another one needs its own `directory` and `port_offset`."""
        self.options = options
        self._port_offset = port_offset
        root = Path.cwd() / directory
        root.mkdir(exist_ok=True)
        self._root = root
        self.servers = _AccountedServers(
            root,
            blobs=root / "blobs" if blobs else None,
            node_flags=options.node_options,
            timing=(),
            program=Path(options.rekindle),
        )
        # Some commands write millions of sessions. The sandbox limits the whole run.
        self.servers.command_timeout = None
        self.servers.environment = dict(os.environ)
        self.servers.endpoints = [self._endpoint(node) for node in NODES]
        self.nodes: dict[int, subprocess.Popen[bytes]] = {}
        self.agents: dict[int, subprocess.Popen[bytes]] = {}

    async def start(self, agents: int = 1) -> None:
        for node in NODES:
            self.start_node(node)
        leader = await self.leader()
        for agent in range(1, agents + 1):
            self.start_agent(agent)
        await processes.until(
            lambda: sum(name.startswith("lease_age_seconds") for name in self.metrics(leader)) >= agents, "the agents"
        )

    def start_node(self, node: int, *more: str) -> None:
        self.servers.start_node(node, *more)
        self.nodes[node] = self.servers.processes[node]

    def start_agent(self, agent: int, *more: str) -> None:
        self.servers.start_agent(f"agent-{agent}", *more)
        self.agents[agent] = self.servers.processes[f"agent-{agent}"]

    def kill_node(self, node: int) -> None:
        processes.kill(self.nodes[node].pid)
        self.nodes.pop(node).wait()

    def kill_agent(self, agent: int) -> None:
        processes.kill(self.agents[agent].pid)
        self.agents.pop(agent).wait()

    def require_running(self) -> None:
        """Raises if a node or agent has exited by itself."""
        for kind, children in (("node", self.nodes), ("agent", self.agents)):
            for number, child in children.items():
                if child.poll() is not None:
                    raise RuntimeError(f"{kind} {number} exited with {child.returncode}: see its log")

    def metrics(self, node: int) -> dict[str, float]:
        """Returns a node's metrics without their prefix, or none if the node does not answer."""
        self.require_running()
        samples = self.servers.scrape(node, timeout=5).items()
        return {name.removeprefix("rekindle_"): value for name, value in samples if name.startswith("rekindle_")}

    async def leader(self) -> int:
        return await processes.until(
            lambda: next((node for node in self.nodes if self.metrics(node).get("leading")), None), "a leader", 120
        )

    async def progress(self, metric: str = "applied_index") -> int:
        """Returns a position in the leader's log."""
        leader = await self.leader()
        return int((await processes.until(lambda: self.metrics(leader), "the leader's metrics"))[metric])

    async def endpoints(self) -> list[str]:
        """Returns the leader first, which saves clients the relay."""
        leader = await self.leader()
        return [self._endpoint(node) for node in sorted(NODES, key=lambda node: node != leader)]

    def resident_mib(self) -> dict[int, float]:
        return {node: psutil.Process(child.pid).memory_info().rss / 2**20 for node, child in sorted(self.nodes.items())}

    async def cli(self, *arguments: str, status: int = 0) -> str:
        """Runs a command of `rekindle`, checks its exit status and returns its output."""
        done = await asyncio.to_thread(lambda: self.servers.cli(*arguments, status=status))
        return done.stdout

    async def bench(self, *arguments: str) -> None:
        """Runs a command of the `rekindle-bench` that is beside `rekindle`."""
        command = [str(Path(self.options.rekindle).with_name("rekindle-bench")), *arguments]
        await asyncio.to_thread(lambda: subprocess.run(command, cwd=self._root, stdout=subprocess.DEVNULL, check=True))

    async def transfer_leader(self, node: int) -> None:
        if await self.leader() != node:
            await self.cli("cluster", "transfer-leader", str(node), "--timeout", "60s")
        await processes.until(lambda: self.metrics(node).get("leading"), f"node {node} to lead")

    async def deploy(self, file: str, variables: dict[str, str] | None = None, **settings: Any) -> int:
        """Deploys a file of `programs` and returns the revision. `settings` replace keys of its manifest."""
        describe = [sys.executable, "-m", "rekindle", "describe", str(PROGRAMS / file)]
        environment = {"PYTHONPATH": os.environ["PYTHONPATH"], "OMP_NUM_THREADS": "1", **(variables or {})}
        described = await asyncio.to_thread(lambda: subprocess.check_output(describe, env=environment))
        manifest = json.loads(described) | settings
        manifest["environment"] |= environment
        sources = {path: (PROGRAMS / path).read_text() for path in [manifest.get("protocol")] if path}
        request = apps_pb2.DeployRequest(manifest=json.dumps(manifest), sources=sources, directory=str(PROGRAMS))
        return apps_pb2.DeployReply.FromString(await self._call("Deploy", request.SerializeToString())).revision

    async def unfinished(self, app: str, only_earlier: bool = False) -> int:
        """Counts the unfinished sessions of an app, or only those that are not on its latest revision."""
        apps = apps_pb2.ListAppsReply.FromString(await self._call("ListApps", b"")).apps
        revisions = sorted((it.number, it.sessions) for each in apps if each.name == app for it in each.revisions)
        return sum(sessions for _, sessions in (revisions[:-1] if only_earlier else revisions))

    def _endpoint(self, node: int) -> str:
        return endpoint(node + self._port_offset)

    async def _call(self, method: str, request: bytes) -> bytes:
        deadline = time.monotonic() + 60
        while True:
            try:
                async with grpc.aio.insecure_channel(self._endpoint(await self.leader())) as channel:
                    call: Any = channel.unary_unary(f"/rekindle.v1.Applications/{method}")
                    return bytes(await call(request, timeout=20))
            except grpc.aio.AioRpcError as error:
                final = (grpc.StatusCode.INVALID_ARGUMENT, grpc.StatusCode.UNIMPLEMENTED)
                if error.code() in final or time.monotonic() > deadline:
                    raise
            await asyncio.sleep(0.2)
