"""The client of one program, and its ledger.

| event | noted when | value |
|---|---|---|
| `stop` | the session is about to start | the point and the request at which the old code stays |
| `effect`, `undo` | a step or its compensation acts | the receipt |
| `answer` | the client answers a question with `about` | the receipt |
| `refusal` | a flaky service fails | the key |
| `seen` | a call has returned, also on replay. It only times the kill | the number of such calls |
| `halt` | a step begins to wait for the kill | the receipt |
| `edit` | the old worker is dead | |
"""

from __future__ import annotations

import contextlib
import json
import time
from pathlib import Path
from typing import Any

import rekindle

from ..history import read_events
from ..oracle.evidence import Report
from .cases import Case
from .judge import Outcome
from .layout import APP
from .syntax import PRICE, TIER, Source


def _price(source: Source) -> dict[str, int]:
    """The payload that a client of this release sends."""
    tiers = next((fetch.model.tiers for fetch in source.fetches()), ())
    return {"cents": PRICE} | ({"tier": tiers.index(TIER) + 1} if tiers else {})


class Session:
    """Answers a program's questions, and collects its outcome. The name of the ledger is the session's id."""

    def __init__(self, case: Case, ledger: Path) -> None:
        self.case, self.id, self._ledger = case, ledger.name, ledger
        self.outcome = Outcome(self.id, status="running")
        self.is_over = False
        self._answers = 0
        self._is_edited = False

    def start(self, client: rekindle.Client) -> None:
        """Starts it on the old code."""
        self._note("stop", [self.case.stop.point, "|".join(self.case.stop.request)])
        client.start(f"{APP}.{self.case.old.name}", _price(self.case.old), id=self.id)

    def note_edit(self) -> None:
        """Lifts the stop."""
        self._note("edit", None)
        self._is_edited = True

    def attend(self, client: rekindle.Client, status: str | None) -> bool:
        """Acts on its listed status, which is None once it has finished. Returns whether it is over, or at its stop."""
        handle = client.session(self.id)
        if status in (None, "paused"):
            self.collect(client)
            return True
        if not self._is_edited and self._answers == sum(stage.waits for stage in self.case.past[:-1]):
            return (status == "waiting" or self.case.stop.point != "wait") and self._has_reached_stop(handle)
        # A waiting session has left its worker, so each answer causes a replay.
        for question in handle.status().questions if status == "waiting" else ():
            with contextlib.suppress(rekindle.StaleQuestion, rekindle.SessionEnded):
                handle.send(question.answers[0], self._answer(question), question=question)
                self._answers += 1
        return False

    def collect(self, client: rekindle.Client) -> None:
        """Completes the outcome with the session's present state."""
        handle, outcome = client.session(self.id), self.outcome
        info = handle.status()
        outcome.status, outcome.reason = str(info.status), info.reason
        outcome.result = handle.query(wait=0) if info.status == "failed" else info.result
        # The steps of these programs raise no error after their effects, so an unclear one says nothing about an edit.
        outcome.orphans = [Report(step.role, step.name, step.arguments) for step in info.orphaned_steps if step.fate != "unclear"]
        outcome.events = read_events(self._ledger)
        if self.case.is_racy:
            outcome.warnings = [line.text for line in handle.logs() if "cannot be told apart" in line.text]
        self.is_over = True

    def _has_reached_stop(self, handle: rekindle.Handle[Any]) -> bool:
        """Whether each call of the past has returned or is held, so that the journal no longer changes."""
        events, last = read_events(self._ledger), self.case.past[-1]
        held = len({event.value for event in events if event.event == "halt"})
        if last.mode == "set":
            return held > 0
        seen = max((event.value for event in events if event.event == "seen"), default=0)
        if seen + held + last.waits < sum(len(stage.calls) for stage in self.case.past):
            return False
        return not last.waits or len(handle.status().questions) == last.waits

    def _answer(self, question: rekindle.Question) -> Any:
        if question.answers[0] == "price":
            return _price(self.case.new) | {"total": PRICE, "tax": 0} if self._is_edited else _price(self.case.old)
        if not question.exclusive:
            return None
        receipt = "|".join(map(str, [*question.payload, "", "question", question.number]))
        self._note("answer", receipt)
        return receipt

    def _note(self, event: str, value: Any) -> None:
        with self._ledger.open("a") as file:
            file.write(json.dumps([event, 0, "", "", value, "", time.time()], separators=(",", ":")) + "\n")
