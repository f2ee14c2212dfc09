"""Programs whose timers of asyncio race their steps, so that most have several right courses."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass, field

from ..dice import Dice

_MAX_DEPTH = 3
_CALLS = {"step": 10, "nap": 3, "sleep": 1, "unanswered": 1}
_BLOCKS = {
    "gather": 3, "group": 3, "race": 2, "wait_for": 2, "timeout": 2, "nested": 1, "wait": 2, "as_completed": 1, "shielded": 1,
    "deadline": 1, "poll": 1, "finally": 2, "budget": 2,
}
_DELAYS_MS = (1, 5, 20, 50, 50, 150, 400)
_STOPWATCH_MS = 400
_GUARD_MS = 1500


@dataclass
class Op:
    """An operation. [The interpreter](../../generator-app/races.py) is the shortest definition of the kinds.

    Attributes:
        ms: How long a step takes, or the delay of a timer.
        variant: A step has a compensation, `wait` cancels what is late, `leave` uses `shield`, `budget` uses `wait_for`, the
            wait of `approval` has a timeout, or the timer of `guard` races a signal.
    """

    kind: str
    id: int
    ms: int = 0
    variant: bool = False
    blocks: list[list[Op]] = field(default_factory=list)

    def walk(self) -> Iterator[Op]:
        """This operation and all within it."""
        yield self
        for block in self.blocks:
            for op in block:
                yield from op.walk()


class Writer(Dice):
    """Writes the rounds of a program. Each has a wait at its end, at which the session is evicted. The last may read a clock that the SDK does not repeat."""

    def program(self) -> Op:
        """With `variant`, each round begins with a checkpoint."""
        rounds = [[*self._block(0), self._wait()] for _ in range(self._pick(1, 2, 2, 3))]
        program = Op("program", self._id(), variant=self._chance(0.4), blocks=rounds)
        for round in rounds:
            if self._chance(0.3):
                steps = [self._op("step", _MAX_DEPTH) for _ in range(self._pick(1, 2))]
                round.insert(-1, Op("leave", self._id(), self._pick(*_DELAYS_MS), self._chance(0.5), [steps]))
        if rounds[-1][-1].kind == "signal" and self._chance(0.25):
            rounds[-1].insert(-1, self._stopwatch())
        elif self._chance(0.2):
            rounds[-1].append(Op("guard", self._id(), _GUARD_MS, self._chance(0.5), [[self._op("step", _MAX_DEPTH)]]))
        return program

    def _stopwatch(self) -> Op:
        """Its first run is too slow for the second block, but a replay is not."""
        measured = Op("step", self._id(), _STOPWATCH_MS + 100)
        detour = [*self._block(self._pick(0, 2, _MAX_DEPTH)), self._op("step", _MAX_DEPTH)]
        return Op("stopwatch", self._id(), _STOPWATCH_MS, blocks=[[measured], detour])

    def _wait(self) -> Op:
        return Op("approval" if self._chance(0.15) else "signal", self._id(), self._pick(*_DELAYS_MS), self._chance(0.5))

    def _block(self, depth: int) -> list[Op]:
        weights = _CALLS if depth >= _MAX_DEPTH else _BLOCKS if depth == 0 else _CALLS | {kind: 1 for kind in _BLOCKS}
        kinds = self._kinds(weights, 1, 1 if depth > 1 else 2)
        return [self._op(kind, depth + 1) for kind in kinds]

    def _op(self, kind: str, depth: int) -> Op:
        op = Op(kind, self._id(), self._pick(*_DELAYS_MS), self._chance(0.5))
        if kind in ("gather", "group", "wait", "as_completed"):
            op.blocks = [self._block(depth) for _ in range(self._pick(2, 2, 3))]
            if kind in ("gather", "group") and self._chance(0.3):
                self._pick(*op.blocks).append(Op("fail", self._id()))
        elif kind in ("race", "wait_for", "timeout", "nested", "deadline", "shielded", "finally", "budget"):
            op.blocks = [self._block(depth), self._block(_MAX_DEPTH)]
        return op
