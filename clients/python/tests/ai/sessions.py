"""Simulated sessions whose records a test can inspect, and run again with a crash."""

import contextvars
import json
from dataclasses import dataclass, field
from functools import partial
from typing import Any

from rekindle import codecs
from rekindle.codecs.references import local_objects
from rekindle.testing import runner
from rekindle.testing.cluster import Frame
from rekindle.testing.plan import Crash, Payload, Plan
from rekindle.testing.search import search
from rekindle.testing.session import Session

Steps = dict[tuple[str, str], tuple[dict[str, Any], bytes]]


@dataclass
class Outcome:
    plan: Plan
    steps: Steps = field(default_factory=dict)
    """The `complete` frame of each attempt by role and key, in the order in which the attempts ended."""
    events: dict[str, list[str]] = field(default_factory=dict)
    result: Payload = ("", b"")
    has_crashed: bool = False


class _Session(Session):
    """Records the frames of the workers, and answers the steps in `recorded` without running them."""

    def __init__(self, frames: list[Frame], recorded: Steps, outcome: Outcome, *arguments: Any) -> None:
        super().__init__(*arguments)
        self._frames, self._recorded, self._outcome = frames, recorded, outcome
        self._steps: dict[tuple[int, int], tuple[str, str]] = {}
        self._unanswered: dict[tuple[str, str], tuple[int, int]] = {}

    async def _follow(self, frame: Frame) -> None:
        id, header, _ = frame
        self._outcome.has_crashed |= header["type"] == "crash"
        if header["type"] == "run" and (step := self._steps[id, header["request"]]) in self._recorded:
            self._unanswered[step] = (id, header["request"])
        else:
            await super()._follow(frame)

    async def _poll(self, instances: list[int], wait_seconds: float) -> dict[str, Any]:
        # The keys of later steps depend on the order of the answers, so each waits until no role can move without it.
        step = next((step for step in self._recorded if step in self._unanswered), None)
        if step is not None and not instances:
            id, request = self._unanswered.pop(step)
            header, body = self._recorded[step]
            self._on_write(id, json.dumps(header | {"request": request}), [body])
        return await super()._poll(instances, wait_seconds)

    def _on_write(self, id: int, header: str, parts: Any) -> None:
        known = len(self._outbox)
        super()._on_write(id, header, parts)
        for frame in self._outbox[known:]:
            self._frames.append(frame)
            if frame.header["type"] == "step":
                self._steps[id, frame.header["request"]] = (self._instances[id][1], frame.header["key"])
            elif frame.header["type"] == "complete":
                self._outcome.steps[self._steps[id, frame.header["request"]]] = (frame.header, frame.body)


class Sessions:
    def __init__(self) -> None:
        self.frames: list[Frame] = []
        """Everything that the workers sent to the cluster."""
        self._context = contextvars.copy_context()
        self._context.run(local_objects.set, {})

    def run(self, app: Any, input: Any = None, signals: runner.Signals = (), replay: bool | None = None) -> Outcome:
        return self._execute(runner.prepare(app, input, signals=signals, strict=True, replay=replay), None, {})

    def again(self, first: Outcome, crash: Crash) -> Outcome:
        """Steps have their outcomes from `first`, if it has them and the crash does not interrupt them."""
        recorded = {step: frame for step, frame in first.steps.items() if step != (crash.role, crash.step)}
        return self._execute(first.plan, crash, recorded)

    @staticmethod
    def result(outcome: Outcome) -> Any:
        return codecs.decode(*outcome.result)

    def _execute(self, plan: Plan, crash: Crash | None, recorded: Steps) -> Outcome:
        outcome = Outcome(plan)
        create_session = partial(_Session, self.frames, recorded, outcome)
        findings = self._context.run(search, plan, inject=crash, create_session=create_session)
        if findings.error is not None:
            raise findings.error
        outcome.events, outcome.result = dict(findings.report["events"]), findings.result
        return outcome
