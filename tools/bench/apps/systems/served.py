"""Serves the workflows of `programs/served.py` in this process, or those of `served.rs` in another."""

import contextlib
import os
from pathlib import Path
from typing import Any

import psutil
import rekindle

from harness import processes
from harness.cluster import Cluster
from systems.base import unique


class Services:
    """Starts each variant at its first use, which is never timed."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._clients: dict[str, rekindle.AsyncClient] = {}
        self._blocks = contextlib.AsyncExitStack()

    async def start(self, variant: str, workflow: str, input: object) -> rekindle.AsyncHandle[Any]:
        app = "served-rust" if variant.endswith("-rust") else "served"
        return await (await self._client(variant)).start(f"{app}.{workflow}", input, id=unique(workflow))

    async def _client(self, variant: str) -> rekindle.AsyncClient:
        if variant not in self._clients:
            where, _, language = variant.partition("-")
            self._clients[variant] = await (self._serve_rust if language else self._serve_python)(where)
        return self._clients[variant]

    async def _serve_python(self, where: str) -> rekindle.AsyncClient:
        # Releases before 0.4 cannot import it, and are the baseline of other workloads.
        from programs.served import app

        os.environ["REKINDLE"] = self._cluster.options.rekindle
        # The program would otherwise keep the cluster of an earlier measurement.
        os.environ["REKINDLE_DIR"] = os.path.abspath(".rekindle")
        known = set(psutil.Process().children(recursive=True))
        endpoints = None if where == "embedded" else await self._cluster.endpoints()
        client = await self._blocks.enter_async_context(app.serve(endpoints=endpoints))
        for process in set(psutil.Process().children(recursive=True)) - known:
            processes.assign("nodes" if "node" in process.cmdline() else "agents", process)
        return client

    async def _serve_rust(self, where: str) -> rekindle.AsyncClient:
        client = await self._client(where)
        program = Path(self._cluster.options.rekindle).with_name("examples") / "benchmark"
        endpoints = {} if where == "embedded" else {"REKINDLE_ENDPOINTS": ",".join(await self._cluster.endpoints())}
        processes.spawn("workers", f"{where}-rust", str(program), "serve", env=os.environ | endpoints)
        await processes.until(lambda: "serving" in Path(f"{where}-rust.log").read_text(), "the Rust worker")
        return client
