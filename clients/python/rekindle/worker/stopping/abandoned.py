"""Tracks the steps whose callers were cancelled, until an equal call takes their result or they are compensated or
reported.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from ..steps.call import Call

if TYPE_CHECKING:
    from ..steps.step import Step


class Abandoned:
    """Each prevents checkpoints, because a restored role could not claim it."""

    __slots__ = ("_identities", "_uninterrupted", "steps")

    def __init__(self) -> None:
        self.steps: dict[Step, None] = {}
        """Oldest first."""
        self._identities: dict[str, dict[Step, str | None]] = {}
        """By the steps' names."""
        self._uninterrupted: dict[Step, None] = {}

    def add(self, step: Step) -> None:
        """Keeps a step that may have an effect."""
        call = step.call
        call.run.checkpoint.holds += 1
        self.steps[step] = self._uninterrupted[step] = None
        self._identities.setdefault(call.name, {})[step] = _identity(call)

    def remove(self, step: Step) -> None:
        """Forgets a step, if it is kept."""
        if self.steps.pop(step, False) is None:
            step.call.run.checkpoint.holds -= 1
            self._uninterrupted.pop(step, None)
            del self._identities[step.call.name][step]

    def claim(self, call: Call) -> Step | None:
        """Removes and returns the oldest step with an equal call."""
        similar = self._identities.get(call.name)
        if not similar or (identity := _identity(call)) is None:
            return None
        step = next((step for step, its in similar.items() if its == identity), None)
        if step is not None:
            self.remove(step)
        return step

    def interrupt(self) -> None:
        """Starts the grace of the attempts that still run, because the role waits for them."""
        steps, self._uninterrupted = self._uninterrupted, {}
        for step in steps:
            step.interrupt()


def _identity(call: Call) -> str | None:
    """None if it has values that cannot be compared."""
    from ..steps.requests import Request

    request = Request(call)
    return None if request.is_opaque else request.digest
