"""Records the model usage, such as tokens, that a tool adds to its agent's run, so that a replay can restore it."""

from __future__ import annotations

import contextlib
import copy
from collections.abc import Iterator
from typing import Any

from agents import Usage

from ..ai import steps


class _Counting(Usage):
    def __init__(self, total: Usage, added: list[Usage]) -> None:
        vars(self).update(vars(total), request_usage_entries=list(total.request_usage_entries))
        self._added = added

    def add(self, other: Usage) -> None:
        super().add(other)
        self._added.append(copy.deepcopy(other))


class ToolUsage(steps.Recorder):
    """The tool gets its own copy, because tools run in parallel."""

    def __init__(self, context: Any) -> None:
        self._context = context
        self._total: Usage = context.usage
        self._added: list[Usage] = []

    @contextlib.contextmanager
    def counting(self) -> Iterator[None]:
        """Surrounds the tool's code."""
        self._context.usage = _Counting(self._total, self._added)
        try:
            yield
        finally:
            self._context.usage = self._total

    def take(self) -> Any:
        added, self._added = self._added, []
        return added or None

    def restore(self, notes: Any, is_replayed: bool) -> None:
        for usage in notes:
            self._total.add(usage)
