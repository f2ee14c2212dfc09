"""Counts the programs in which a feature and a fault both occurred. What a plan contains but did not reach does not count."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from itertools import compress, product
from pathlib import Path

from ..history import Event
from .evidence import Evidence
from .plans import REFUSALS, Action, Plan

_TROUBLES = {
    "refuse": "raises",
    "decline": "terminal error",
    "reset": "acts, raises",
    "lost": "acts, loses reply",
    "hang": "acts, times out",
    "late": "succeeds late",
    "unstorable": "unstorable result",
}
_EVENTS = {
    "repeat": "retry by the role",
    "undo error": "failing compensation",
    "try": "finally",
    "deadline": "wait with deadline",
    "expiry": "expiring wait",
    "delivered": "callback",
    "repair": "operator's repair",
}
_GRADES = ("refusal", "unclear error", "status 504")
_SHAPES = {"pool": "pool", "duo": "nondeterministic peer"}
FEATURES = (*_TROUBLES.values(), *_GRADES, "retry", "draw as key", "permit", "child", "on_divergence", *_SHAPES.values(), *_EVENTS.values())
_FAILURES = ("raise", "worker", "agent", "leader", "fail")
FAULTS = (*_FAILURES, "cancel", "terminate", "pause", "evict", "rewind", "fork", "resize", "upgrade", "delete")
# A resize needs a checkpoint inside `dispatch`, which takes none once a reply has a payload.
_IMPOSSIBLE = {("pool", "resize")}
_SAVE_EVERY_PROGRAMS = 250


def _features(plan: Plan, event: Event, action: Action | None) -> Iterator[str | None]:
    yield _EVENTS.get(event.event)
    if event.role == "helper":
        yield _SHAPES.get(plan.shape)
        if plan.mode == "divergent":
            yield "on_divergence"
    if action and event.event == "trouble":
        yield _TROUBLES.get(action.trouble or "")
        yield from compress(_GRADES, (action.error in REFUSALS, action.is_suspect, action.error == "504"))
        if action.retries and action.trouble in ("refuse", "reset", "hang"):
            yield "retry"
    if action and event.event == "effect":
        uses = {"draw as key": action.drawn, "permit": action.limited, "child": action.kind == "child"}
        yield from (feature for feature, is_used in uses.items() if is_used)


class Coverage:
    """The table of a run. A copy in `path` outlives a run that is interrupted."""

    def __init__(self, path: Path | None = None) -> None:
        self._path = path
        self._programs = 0
        self._pairs: Counter[tuple[str | None, str]] = Counter()

    def add(self, plan: Plan, sessions: list[Evidence], kills: set[str]) -> None:
        """Counts one program. `kills` has the kinds of process that it has lost."""
        actions = {action.id: action for action in plan.actions()}
        features: set[str | None] = {"any"}
        faults = set(kills)
        for session in sessions:
            features.update(it for event in session.events for it in _features(plan, event, actions.get(event.id)))
            faults.update(it for it in session.operations if it not in _FAILURES)
            if session.of("raise", "detour"):
                faults.add("raise")
            if session.status == "failed":
                faults.add("fail")
        self._pairs.update(product(features, faults))
        self._programs += 1
        if self._path and self._programs % _SAVE_EVERY_PROGRAMS == 0:
            self._path.write_text(f"{self.table()}, of {self._programs} so far\n")

    def missing(self) -> list[tuple[str, str]]:
        """The possible pairs that have not occurred."""
        return [pair for pair in product(FEATURES, FAULTS) if not self._pairs[pair] and pair not in _IMPOSSIBLE]

    def table(self) -> str:
        """A row for each feature, and a column for each fault."""
        rows = {"programs": list(FAULTS)}
        for feature in (*FEATURES, "any"):
            rows[feature] = ["-" if (feature, it) in _IMPOSSIBLE else str(self._pairs[feature, it]) for it in FAULTS]
        widths = [max(map(len, column)) + 1 for column in zip(*rows.values())]
        lines = [name.ljust(max(map(len, rows))) + "".join(map(str.rjust, cells, widths)) for name, cells in rows.items()]
        lost = self._pairs["any", "agent"]
        return "\n".join([*lines, f"{len(self.missing())} possible pairs did not occur; {lost} programs lost their agent"])
