"""What the instances of one process share."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from concurrent.futures import Executor
from functools import cached_property
from typing import Any

_MAX_THREADS = 1024


class Resources:
    """The deployed app's settings and source file, and the threads."""

    def __init__(self, settings: Mapping[str, Any], source: str | None) -> None:
        self.settings = settings
        self.source = source
        self.is_test = False
        self.replacements: Sequence[tuple[object, Callable[..., object]]] = ()
        """In a test: a step's name or function, and what runs in its place."""

    @cached_property
    def threads(self) -> Executor:
        """Runs synchronous steps. They mostly wait for I/O, so the pool is large; threads start on demand."""
        from concurrent.futures import ThreadPoolExecutor

        return ThreadPoolExecutor(_MAX_THREADS, "rekindle-step")

    def close(self) -> None:
        """Releases the threads once they are idle."""
        if "threads" in vars(self):
            self.threads.shutdown(wait=False)
