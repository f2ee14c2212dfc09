"""Finds the steps and children that succeeded but whose results no code has taken, as beside a failed branch of `gather`, so that the agent
can list them for an operator.
"""

from __future__ import annotations

import heapq
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field


@dataclass(slots=True)
class Result:
    """Stands for the result of a task, without keeping it alive."""

    keys: list[str] = field(default_factory=list)
    """The steps and children that have succeeded in the task and in those that it created, until the result is taken."""
    is_owed: bool = False
    """A waiter is about to take it, or has left without it."""
    is_followed: bool = False
    """Some code has waited for the task, or has given it a callback."""
    has_value: bool = False
    """The task has returned something other than None."""
    is_bare: bool = False
    """The task is just the call, so no code of its own has had the result."""
    has_block_failed: Callable[[], bool] | None = None
    """Is set for a member of a `gather` or a task group."""

    def lost_keys(self, reversible: set[str]) -> list[str]:
        """A task without a value may have stored its results elsewhere, so only a failed block loses them."""
        if self.is_owed and self.has_value:
            return self.keys
        is_lost = self.has_block_failed() if self.has_block_failed else self.has_value and not self.is_followed
        return [key for key in self.keys if key in reversible] if is_lost else []


class Losses:
    """What may have been lost since the role's last call of `ctx.checkpoint`. Requests are given by their numbers."""

    def __init__(self) -> None:
        self.results: list[Result] = []
        self.reversible: set[str] = set()
        """The keys of the successes that have a compensation."""
        self.successes: dict[str, int] = {}
        """The last request before each, by its key."""
        self._of_ended_blocks: list[tuple[int, str]] = []
        """A heap, with the latest first."""
        self.arrivals: list[tuple[int, str]] = []
        """The successes in order. One moves to `_overlapping` when a call that was open beside it is abandoned."""
        self._overlapping: set[str] = set()

    def note_ended_block(self, keys: Iterable[str]) -> None:
        """Notes that the block of these successes may have failed or was cancelled, which no event of the journal shows."""
        for key in list(keys):
            if (request := self.successes.pop(key, None)) is not None:
                heapq.heappush(self._of_ended_blocks, (-request, key))

    def take_overlapping(self, request: int) -> list[str]:
        """Those of them that arrived while a call was open, which is now abandoned."""
        while self.arrivals and request <= self.arrivals[-1][0]:
            self._overlapping.add(self.arrivals.pop()[1])
        keys = []
        while self._of_ended_blocks and request <= -self._of_ended_blocks[0][0]:
            keys.append(heapq.heappop(self._of_ended_blocks)[1])
        return keys

    def overlapping(self) -> list[str]:
        """The successes whose blocks have failed or were cancelled only after a call beside them was abandoned."""
        lost = (it for it in self.results if it.has_block_failed and (it.is_owed or it.has_block_failed()))
        return list(dict.fromkeys(key for result in lost for key in result.keys if key in self._overlapping))

    def lost(self, is_certain: bool) -> list[str]:
        """The successes behind the results that no waiter has taken. A task that has returned nothing may have stored its own."""
        results = (it for it in self.results if (it.has_value or it.is_bare) == is_certain)
        return list(dict.fromkeys(key for result in results for key in result.lost_keys(self.reversible)))
