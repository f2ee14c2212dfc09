"""Kills the agent once all runs wait at their points, so that one restart serves them all.

The nodes are frozen first. A run at `seen` then gets as far as the agent lets it without a commit, however slow the
machine is. The nodes are killed too, because they would otherwise read the agent's last reports from their sockets.
"""

from __future__ import annotations

import asyncio
import os
import signal
import time
from pathlib import Path

from tools.cluster import Cluster

from ..history import read_events
from ..kills import Killer
from .points import Point, may_be_seen_early

_POLL_INTERVAL = 0.1
_QUIET_INTERVAL = 0.3
_MAX_WAIT = 20


def marker(ledger: Path) -> Path:
    """The file that exists once the run has been at its point during a blackout. The interpreter then passes the point."""
    return Path(f"{ledger}.struck")


class Blackouts:
    """Watches the ledgers of the runs.

    Attributes:
        runs: The point of each unfinished run, by its ledger.
        count: The number of kills.
    """

    def __init__(self, cluster: Cluster, killer: Killer) -> None:
        self._cluster, self._killer = cluster, killer
        self.runs: dict[Path, Point] = {}
        self.count = 0

    async def run(self) -> None:
        """Serves the runs until it is cancelled. A run that hangs delays the others by `_MAX_WAIT`."""
        size, changed = 0, time.monotonic()
        while True:
            await asyncio.sleep(_POLL_INTERVAL)
            if size != (size := self._size()):
                changed = time.monotonic()
                continue
            enough = any if time.monotonic() > changed + _MAX_WAIT else all
            if self.runs and enough(map(self._is_halted, self.runs)):
                await self._strike()
                changed = time.monotonic()

    async def _strike(self) -> None:
        cluster = self._cluster
        nodes = range(1, len(cluster.endpoints) + 1)
        for node in nodes:
            cluster.processes[node].send_signal(signal.SIGSTOP)
            os.waitid(os.P_PID, cluster.processes[node].pid, os.WSTOPPED | os.WEXITED | os.WNOWAIT)
        await self._release({ledger: point for ledger, point in self.runs.items() if self._is_halted(ledger)})
        # A restart must not hide that a process has crashed by itself.
        for name in cluster.processes:
            cluster.wait_for(name, lambda: True)
        cluster.kill("agent", *nodes)
        self.count += 1
        for node in nodes:
            cluster.start_node(node)
        cluster.start_agent()

    async def _release(self, halted: dict[Path, Point]) -> None:
        """Waits for a first early outcome, and then for silence. A role with a failed task never gets its outcome."""
        for ledger in halted:
            marker(ledger).touch()
        early = [run for run in halted.items() if run[1].moment == "seen" and may_be_seen_early(run[1].action)]
        deadline = time.monotonic() + _MAX_WAIT
        while early and not any(_has_seen(*run) for run in early) and time.monotonic() < deadline:
            await asyncio.sleep(_POLL_INTERVAL)
        size = 0
        while size != (size := self._size()):
            await asyncio.sleep(_QUIET_INTERVAL)

    def _size(self) -> int:
        return sum(ledger.stat().st_size for ledger in self.runs)

    def _is_halted(self, ledger: Path) -> bool:
        if marker(ledger).exists():
            return False
        events = [event for event in read_events(ledger) if event.event in ("halt", "leave")]
        return bool(events) and events[-1].event == "halt" and not self._killer.is_gone(events[-1].process)


def _has_seen(ledger: Path, point: Point) -> bool:
    return any(event.event == "seen" and event.id == point.action.id for event in read_events(ledger))
