"""Finds the successes of a role's tasks that have reached nobody, although their calls were not abandoned."""

from __future__ import annotations

from dataclasses import dataclass, field


@dataclass(slots=True)
class Result:
    """Stands for the result of a task, without keeping it alive."""

    keys: list[str] = field(default_factory=list)
    """The steps and children that have succeeded in the task and in those that it created, until the result is taken."""
    is_owed: bool = False
    """A waiter is about to take it, or has left without it."""


class Losses:
    """What may have been lost since the role's last call of `ctx.checkpoint`. Requests are given by their numbers."""

    def __init__(self) -> None:
        self.results: list[Result] = []
        self.successes: list[tuple[int, str]] = []
        """The key of each, with the last request before it."""
        self._before_failure: list[tuple[int, str]] = []

    def note_failure(self) -> None:
        """Notes that a task has raised, which no event of the journal shows."""
        self._before_failure += self.successes
        self.successes = []

    def take_overlapping(self, request: int) -> list[str]:
        """The successes beside an abandoned call that precede a failure. The call may have outlived the block that held them."""
        keys = []
        while self._before_failure and request <= self._before_failure[-1][0]:
            keys.append(self._before_failure.pop()[1])
        return keys

    def untaken(self) -> list[str]:
        """The successes behind the results that no waiter has taken."""
        return list(dict.fromkeys(key for result in self.results if result.is_owed for key in result.keys))
