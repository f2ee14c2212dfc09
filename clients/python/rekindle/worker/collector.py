"""Reduces the garbage collections of a hosted worker.

Sessions leave no cycles, but each batch of them allocates enough objects to start a collection, which then finds nothing.
"""

from __future__ import annotations

import gc

_DEFAULT_THRESHOLD = gc.get_threshold()[0]
_RAISED_THRESHOLD = 8 * _DEFAULT_THRESHOLD
_EMPTY_COLLECTIONS = 20


class Pacer:
    """Raises the threshold of the youngest generation after a series of empty collections, and restores it once one finds garbage."""

    def __init__(self) -> None:
        self._threshold, self._empty = _DEFAULT_THRESHOLD, 0

    def __call__(self, phase: str, info: dict[str, int]) -> None:
        """An entry of `gc.callbacks`. It does nothing if the app has set a threshold of its own."""
        if phase == "stop" and gc.get_threshold()[0] == self._threshold:
            self._empty = 0 if info["collected"] else self._empty + 1
            self._threshold = _RAISED_THRESHOLD if self._empty >= _EMPTY_COLLECTIONS else _DEFAULT_THRESHOLD
            gc.set_threshold(self._threshold)


def tune() -> None:
    """Must follow the import of the app."""
    # Modules live as long as the process, so the collector need not traverse them again.
    gc.freeze()
    gc.callbacks.append(Pacer())
