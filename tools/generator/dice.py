"""The random choices of a generator."""

from __future__ import annotations

from random import Random
from typing import Any


class Dice:
    """Makes the same choices for the same seed, and numbers what is generated."""

    def __init__(self, seed: int | str, last_id: int = 0) -> None:
        self._random, self._last_id = Random(seed), last_id
        self._omitted: set[str] = set()

    def _omit_some(self, weights: dict[str, int]) -> None:
        """Each program omits some kinds, so that the others meet more often (swarm testing)."""
        self._omitted = set(self._random.sample(sorted(weights.keys() - {"step"}), self._random.randrange(9)))

    def _kinds(self, weights: dict[str, int], least: int, most: int) -> list[str]:
        kinds = [kind for kind in weights if kind not in self._omitted]
        return self._random.choices(kinds, [weights[kind] for kind in kinds], k=self._random.randint(least, most))

    def _id(self) -> int:
        self._last_id += 1
        return self._last_id

    def _chance(self, probability: float) -> bool:
        return self._random.random() < probability

    def _pick(self, *choices: Any) -> Any:
        return self._random.choice(choices)
