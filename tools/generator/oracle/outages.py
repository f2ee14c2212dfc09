"""Kills the agent or the leader, or deploys a revision. Each affects all sessions, so one serves many requests."""

from __future__ import annotations

import asyncio
import time
from collections import Counter
from collections.abc import Callable

from tools.cluster import Cluster

from ..kills import Killer

_POLL_INTERVAL = 0.2
_MAX_WAIT = 60
_WAITING_SHARE = 1 / 3


class Outages:
    """Serves the requests once a share of the running programs waits."""

    def __init__(self, cluster: Cluster, deploy: Callable[[int], object], killer: Killer) -> None:
        self._cluster, self._deploy, self._killer = cluster, deploy, killer
        self._batch: asyncio.Task[None] | None = None
        self._requests: list[str] = []
        self._turn = asyncio.Lock()
        self.counts: Counter[str] = Counter()

    async def request(self, kind: str) -> None:
        """Returns after the next outage of a kind: "agent", "leader" or "deploy"."""
        self._requests.append(kind)
        self._batch = self._batch or asyncio.create_task(self._serve())
        await asyncio.shield(self._batch)

    async def _serve(self) -> None:
        deadline = time.monotonic() + _MAX_WAIT
        async with self._turn:
            while len(self._requests) < self._killer.running * _WAITING_SHARE and time.monotonic() < deadline:
                await asyncio.sleep(_POLL_INTERVAL)
            kinds, self._requests, self._batch = dict.fromkeys(self._requests), [], None
            for kind in kinds:
                self.counts["revisions" if kind == "deploy" else f"{kind} kills"] += 1
                await asyncio.to_thread(self._cause, kind)

    def _cause(self, kind: str) -> None:
        cluster = self._cluster
        if kind == "deploy":
            self._deploy(self.counts["revisions"])
            return
        name = "agent" if kind == "agent" else cluster.leader()
        # A restart must not hide that the process has crashed by itself.
        cluster.wait_for(name, lambda: True)
        if isinstance(name, str):
            cluster.restart_agent(name)
        else:
            cluster.restart_node(name)
