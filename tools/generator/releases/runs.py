"""Runs cases on one release."""

from __future__ import annotations

import asyncio
import contextlib
from pathlib import Path

import rekindle
from tools.cluster import Cluster

from ..driver import Run
from ..history import Violation, note, read_events
from ..kills import Killer
from . import scenarios
from .cases import Case
from .outcomes import Outcome, observe

_HALT_POLL_INTERVAL = 0.5


class _FixedRun(Run):
    """Cancels at the program's `halt`, and leaves the verdict to the comparison."""

    async def _cancel(self, handle: rekindle.AsyncHandle) -> None:
        if self._program.ending == "cancel":
            while not await self._has_halted(handle):
                await asyncio.sleep(_HALT_POLL_INTERVAL)
            with contextlib.suppress(rekindle.SessionEnded):
                await handle.cancel()

    async def _has_halted(self, handle: rekindle.AsyncHandle) -> bool:
        """The file is cheaper to poll, but only the question shows that all earlier calls are stored."""
        return '["halt",' in self._path.read_text() and any("halt" in it.answers for it in (await handle.status()).questions)

    async def _resume(self, handle: rekindle.AsyncHandle, reason: str) -> bool:
        """A pause after the planned ending is the outcome, because no program has a compensation that fails."""
        if any(it.event in ("halt", "ending") and it.session == handle.id for it in read_events(self._path)):
            note(self._path, "resume", reason, session=handle.id)
            return False
        return await super()._resume(handle, reason)

    async def _check(self, deadline: float) -> list[Violation]:
        await self._collect(deadline)
        return []


async def play(cases: list[Case], language: str, cluster: Cluster, directory: Path, lanes: int, timeout: float) -> list[Outcome]:
    """Returns the outcome of each case. Its events stay in `directory`."""
    free, idle_killer = asyncio.Semaphore(lanes), Killer(directory, max_wait=0)

    async def play_one(client: rekindle.AsyncClient, case: Case) -> Outcome:
        if case.scenario in scenarios.SCHEDULES:
            return await asyncio.to_thread(scenarios.play_schedules, cluster, case.scenario)
        if case.scenario is not None:
            return await scenarios.play_workflow(client, f"generated-scenarios.{case.scenario}", directory / case.scenario, timeout)
        async with free:
            run = _FixedRun(client, idle_killer, case.program, directory / f"seed-{case.seed}.jsonl")
            await run.play(f"generated-{language}", timeout)
            return observe(case.program, run.history, run.orphaned_steps)

    async with rekindle.AsyncClient(cluster.endpoints, timeout=timeout) as client:
        outcomes: dict[int, Outcome] = {}
        # Under the load of the generated programs, a wait that is too short would look long enough.
        for are_scenarios in (True, False):
            batch = [case for case in cases if (case.scenario is not None) == are_scenarios]
            outcomes |= zip((case.seed for case in batch), await asyncio.gather(*(play_one(client, case) for case in batch)))
        return [outcomes[case.seed] for case in cases]
