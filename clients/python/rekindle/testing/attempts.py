"""The running step attempts of a run, and the order in which the cluster learns their outcomes."""

from __future__ import annotations

import itertools
import math
import time
from dataclasses import dataclass, field

from .cluster import Frame
from .plan import Steps
from .player import Player

# Steps of different roles end in the order in which they began, unless one takes longer than this.
_OVERTAKE_SECONDS = 1.0


@dataclass(eq=False)
class _Attempt:
    player: Player
    key: str
    began: float = field(default_factory=time.monotonic)
    completion: Frame | None = None
    completed: float = math.inf


class Attempts:
    """Holds each `complete` frame back until no role can move without it."""

    def __init__(self, recorded: Steps) -> None:
        self.outcomes: Steps = {}
        self._recorded = recorded
        self._ranks = {identity: rank for rank, identity in enumerate(recorded)}
        self._running: dict[tuple[int, int], _Attempt] = {}
        self._completions = itertools.count()

    def __bool__(self) -> bool:
        return bool(self._running)

    def __contains__(self, player: Player) -> bool:
        return any(attempt.player is player for attempt in self._running.values())

    def begin(self, player: Player, request: int, key: str, reuse: bool) -> bool:
        """Returns whether the attempt has to run, because no recorded outcome is reused."""
        self._running[player.instance, request] = _Attempt(player, key)
        recorded = self._recorded.get((player.name, key)) if reuse else None
        if recorded is not None:
            self.complete(Frame(player.instance, recorded[0] | {"request": request}, recorded[1]))
        return recorded is None

    def complete(self, frame: Frame) -> None:
        """Takes in a `complete` frame."""
        if attempt := self._running.get((frame.instance, frame.header["request"])):
            attempt.completion, attempt.completed = frame, next(self._completions)

    def drop(self, instance: int) -> None:
        """Forgets the attempts of an instance that is gone."""
        self._running = {place: attempt for place, attempt in self._running.items() if place[0] != instance}

    def release(self) -> Frame | None:
        """Returns the next `complete` frame, or None while that attempt is still running."""
        attempt = self._next()
        if attempt is None or (frame := attempt.completion) is None:
            return None
        del self._running[frame.instance, frame.header["request"]]
        self.outcomes[attempt.player.name, attempt.key] = (frame.header, frame.body)
        return frame

    def _next(self) -> _Attempt | None:
        running = self._running.values()
        if repeated := [attempt for attempt in running if (attempt.player.name, attempt.key) in self._ranks]:
            return min(repeated, key=lambda attempt: self._ranks[attempt.player.name, attempt.key])
        for oldest in running:
            # A race between the steps of one role is decided by their real durations.
            first = min((it for it in running if it.player is oldest.player), key=lambda it: it.completed)
            if first.completion is not None or time.monotonic() < oldest.began + _OVERTAKE_SECONDS:
                return first
        return None
