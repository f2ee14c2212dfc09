"""Serves the steps that ask for the end of their process.

Starting a process costs as much as several programs, so the requests are collected. A kill also hits every other role in
the process, wherever it is. A process kills itself when the file with its name appears. An attached worker may be
ordered to cut its connections or to freeze instead, and then continues under a new name.
"""

from __future__ import annotations

import asyncio
import json
import time
from collections.abc import Sequence
from pathlib import Path

FAULTS = ("kill", "cut", "freeze")
_POLL_INTERVAL = 0.05
_WAITING_SHARE = 1 / 3


class Killer:
    """Orders kills once a share of the running programs waits for one, or after `max_wait` seconds.

    Attributes:
        faults: What an attached worker suffers, in turn. Empty for the workers of an agent.
        running: The number of programs.
        roles: The role of each killed process, in order.
        recent: Where in `roles` the last kills begin. Those processes may still be alive.
    """

    def __init__(self, directory: Path, max_wait: float, faults: Sequence[str] = ()) -> None:
        self.faults = faults
        self.directory = directory
        self._max_wait = max_wait
        self.running = 0
        self.killed: set[str] = set()
        self.roles: list[str] = []
        self.recent = 0

    async def run(self) -> None:
        """Serves requests until it is cancelled."""
        path = self.directory / "kills"
        path.touch()
        requests: list[list[str]] = []
        rest, since = b"", time.monotonic()
        with path.open("rb") as file:
            while True:
                await asyncio.sleep(_POLL_INTERVAL)
                since = since if requests else time.monotonic()
                *lines, rest = (rest + file.read()).split(b"\n")
                requests += [request for request in map(json.loads, lines) if request[0] not in self.killed]
                is_due = len(requests) >= self.running * _WAITING_SHARE or time.monotonic() > since + self._max_wait
                if requests and is_due:
                    self._kill({process: role for process, role in requests})
                    requests = []

    def is_gone(self, process: str) -> bool:
        """Whether a process was killed, or was ended by its agent."""
        return process in self.killed or not Path("/proc", process.partition("-")[0]).exists()

    def _kill(self, roles: dict[str, str]) -> None:
        self.recent = len(self.roles)
        for process, role in roles.items():
            order = self.directory / "order"
            order.write_text(self.faults[len(self.killed) % len(self.faults)] if self.faults else "kill")
            self.killed.add(process)
            self.roles.append(role)
            order.rename(self.directory / f"kill-{process}")
