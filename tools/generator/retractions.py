"""Finds the failures of steps that a restart or a resumption may have taken back.

If a role raises an exception and has made no call since a step failed, its restart tries that step once more if it is
idempotent and has no compensation. Resuming the paused session does that for any step.
"""

from __future__ import annotations

from collections import Counter, defaultdict

from .history import Event, Session
from .programs import Op, Step, Tasks, walk
from .steps import FAILURES


class Retractions:
    """The retractions of one session.

    Attributes:
        reruns: The attempts that may have been added, by step.
    """

    def __init__(self, session: Session, ops: list[Op]) -> None:
        self.reruns: Counter[int] = Counter()
        self._positions: dict[int, list[int]] = defaultdict(list)
        self._ops = {op.id: op for op in walk(ops)}
        for role in ("main", "helper", "fragile"):
            self._follow([event for event in session.events if event.role == role or event.event == "resume"])

    def separates(self, first: Event, second: Event) -> bool:
        """Whether an operation's value may differ between these two events."""
        return any(first.at < at < second.at for at in self._positions[first.id])

    def _follow(self, events: list[Event]) -> None:
        since_call: list[Event] = []
        unanswered: set[int] = set()
        blamed: set[int] = set()
        seen: list[int] = []
        for event in events:
            if event.event == "start":
                since_call, unanswered = [], set()
            elif event.event == "begin":
                since_call = []
                unanswered.add(event.id)
            elif event.event == "value":
                since_call.append(event)
                unanswered.discard(event.id)
            elif event.event == "raise":
                # The loser of a race fails without a value.
                blamed = unanswered | {it.id for it in since_call if it.value in FAILURES}
                seen = [it.id for it in since_call]
                self._retract({id for id in blamed if self._is_repeatable(self._ops[id])}, seen, event)
            elif event.event == "resume":
                self._retract(blamed, seen, event)

    def _retract(self, steps: set[int], seen: list[int], event: Event) -> None:
        """The calls that contain the steps may end differently, and the role's clock may show another time."""
        if not steps:
            return
        self.reruns.update(steps)
        ops = self._ops.values()
        around = {op.id for op in ops if isinstance(op, Tasks) and any(it.id in steps for it in walk([op]))}
        for id in steps | around | {op.id for op in ops if op.kind == "draw" and op.id in seen}:
            self._positions[id].append(event.at)

    @staticmethod
    def _is_repeatable(op: Op) -> bool:
        return isinstance(op, Step) and op.recovery == "idempotent" and not op.compensate
