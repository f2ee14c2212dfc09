"""Runs a pipelined plan once for each of its points.

`--oracle --every-point` checks pipelined commit with the Python interpreter. It takes only the outlines of pipelined
plans, and runs each once for each of its points, at which the agent is killed. The plans keep their exceptions, but
have no operations and no kills of workers. Each request contains the key of its task's last receipt, and a repeated
read has another key, so the judge sees an effect that rests on a lost outcome.

The summary counts the *runs that lost a seen outcome*: a step ran again, was looked up or became unknown after its role
had got the result. The mode fails if there is none. It adds two rules to those of the judge:

* `lost`: no such step has a compensation, or belongs to a workflow without pipelining.
* `missed`: each point gets its kill within five runs.

The points are those that a role can observe. The simulation in `agent/core/tests/it/jobs/pipelining.rs` kills the
agent after every frame.
"""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Callable
from pathlib import Path
from typing import Any

from ..history import Violation, read_events
from .blackouts import Blackouts, marker
from .client import Trial
from .plans import Plan
from .points import Point, halting_at, lost_outcomes, may_be_seen_early, points_of

LOSSES = "runs that lost a seen outcome"
_MAX_RUNS_PER_POINT = 5


class Sweep:
    """The trials of one plan. Each has its own ledger, and `path` collects the events of those that fail."""

    def __init__(self, trial: Callable[[Plan, Path], Trial], blackouts: Blackouts, plan: Plan, path: Path) -> None:
        self._trial, self._blackouts, self._plan, self._path = trial, blackouts, plan, path
        self._counts = Counter({LOSSES: 0})
        self._failed: dict[str, Trial] = {}

    async def play(self, app: str, timeout: float) -> list[Violation]:
        """Runs all points at once. Returns the broken rules."""
        self._path.touch()
        points = list(points_of(self._plan))
        verdicts = await asyncio.gather(*(self._play_point(point, app, timeout) for point in points))
        return [Violation(it.rule, f"at {point}, {it.detail}") for point, found in zip(points, verdicts) for it in found]

    def counts(self) -> Counter[str]:
        """What has happened, for the summary."""
        return self._counts

    async def report(self) -> dict[str, Any]:
        """The reports of the failed trials, by point."""
        return {point: await trial.report() for point, trial in self._failed.items()}

    async def _play_point(self, point: Point, app: str, timeout: float) -> list[Violation]:
        """A step that is interrupted before the kill may not run again. Such a run is judged, and then repeated."""
        for number in range(_MAX_RUNS_PER_POINT):
            ledger = self._path.with_stem(f"{self._path.stem}-{point}-{number}")
            ledger.touch()
            trial = self._trial(halting_at(self._plan, point), ledger)
            self._blackouts.runs[ledger] = point
            violations = await trial.play(app, timeout)
            del self._blackouts.runs[ledger]
            lost = lost_outcomes(read_events(ledger))
            violations += self._check_losses(lost)
            is_struck = marker(ledger).exists()
            self._counts.update(trial.counts())
            self._counts.update({"points" if is_struck else "repeated runs": 1, LOSSES: int(bool(lost))})
            if violations:
                self._failed[str(point)] = trial
                with self._path.open("a") as file:
                    file.write(ledger.read_text())
            if violations or is_struck:
                return violations
        return [Violation("missed", "the agent was never killed")]

    def _check_losses(self, lost: set[int]) -> list[Violation]:
        durable = (action for action in self._plan.actions() if action.id in lost and not may_be_seen_early(action))
        return [Violation("lost", f"the outcome of {it.kind} {it.id} was seen before it was durable") for it in durable]
