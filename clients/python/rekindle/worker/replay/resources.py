"""What the instances of one process share."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from concurrent.futures import Executor
from functools import cached_property
from typing import Any, Protocol

_MAX_THREADS = 1024


class Mocks(Protocol):
    """What steps ask of `rekindle.testing`."""

    def replace(self, call: Any, function: Callable[..., Any]) -> Callable[..., Any]: ...
    def check_nested(self, call: Any, function: Callable[..., Any], name: str) -> None: ...


class Resources:
    """The deployed app's settings and source file, and the threads."""

    def __init__(self, settings: Mapping[str, Any], source: str | None) -> None:
        self.settings = settings
        self.source = source
        self.mocks: Mocks | None = None
        """Is set in a test."""

    @cached_property
    def threads(self) -> Executor:
        """Runs synchronous steps. They mostly wait for I/O, so the pool is large; threads start on demand."""
        from concurrent.futures import ThreadPoolExecutor

        return ThreadPoolExecutor(_MAX_THREADS, "rekindle-step")

    def close(self) -> None:
        """Releases the threads once they are idle."""
        if "threads" in vars(self):
            self.threads.shutdown(wait=False)
