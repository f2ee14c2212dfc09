"""Pairs effects with what accounts for them, such as the reports of the cluster."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from typing import TypeVar

T = TypeVar("T")


def unaccounted(effects: Iterable[T], accounts: Sequence[Callable[[T], bool]]) -> list[T]:
    """Each account covers one of the effects that it accepts. Returns those outside a maximum matching."""
    matched: dict[int, T] = {}

    def assign(effect: T, tried: set[int]) -> bool:
        for index, accepts in enumerate(accounts):
            if index not in tried and accepts(effect):
                tried.add(index)
                if index not in matched or assign(matched[index], tried):
                    matched[index] = effect
                    return True
        return False

    return [effect for effect in effects if not assign(effect, set())]
