"""Kills the agent or the leader, or deploys a revision. Each affects all sessions, so one serves many requests.

With `--attached`, all roles of the Python or Rust interpreter run in one `rekindle worker`, which is restarted when it
exits. It is saturated and dies every few seconds, so a long program may not finish its replay until the load ends. The
oracle replaces it gracefully for each upgrade, and kills, cuts off and freezes it in turn. The Rust interpreter is only
killed.
"""

from __future__ import annotations

import asyncio
import time
from collections import Counter
from collections.abc import Callable

import rekindle
from tools.cluster import Cluster

from ..kills import Killer

_POLL_INTERVAL = 0.2
_WAITING_SHARE = 1 / 3


class Outages:
    """Serves the requests once a share of the running programs waits, or after `max_wait` seconds.

    Attributes:
        struck: The sessions that were on the agent during an outage, by its kind.
        lost_agents: The number of kills of the agent that have been carried out.
    """

    def __init__(self, cluster: Cluster, deploy: Callable[[int], object], killer: Killer, max_wait: float) -> None:
        self._max_wait = max_wait
        self._cluster, self._deploy, self.killer = cluster, deploy, killer
        self._batch: asyncio.Task[None] | None = None
        self._requests: list[str] = []
        self._turn = asyncio.Lock()
        self.counts: Counter[str] = Counter()
        self.struck: dict[str, set[str]] = {"agent": set(), "leader": set()}
        self.lost_agents = 0

    async def request(self, kind: str) -> None:
        """Returns after the next outage of a kind: "agent", "leader" or "deploy"."""
        self._requests.append(kind)
        self._batch = self._batch or asyncio.create_task(self._serve())
        await asyncio.shield(self._batch)

    async def _serve(self) -> None:
        deadline = time.monotonic() + self._max_wait
        async with self._turn:
            while len(self._requests) < self.killer.running * _WAITING_SHARE and time.monotonic() < deadline:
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
            cluster.kill(name)
            self.lost_agents += 1
            self._note_sessions(kind)
            cluster.start_agent(name)
        else:
            self._note_sessions(kind)
            cluster.restart_node(name)

    def _note_sessions(self, kind: str) -> None:
        with rekindle.Client(self._cluster.endpoints, timeout=self._max_wait) as client:
            self.struck[kind].update(info.id for info in client.list(status="running") if info.agent)
