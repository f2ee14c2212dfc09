"""Measures how long a debugger has stopped this process. That time does not count towards the timeouts of steps."""

from __future__ import annotations

import contextlib
import threading
import time
from collections.abc import Iterator


class Stops:
    """Several threads may be stopped at once."""

    def __init__(self) -> None:
        self.threads: set[int] = set()
        self._lock = threading.Lock()
        self._since = 0.0
        self._earlier = 0.0

    @contextlib.contextmanager
    def stop(self) -> Iterator[None]:
        """Counts the block as a stop of the calling thread."""
        with self._lock:
            if not self.threads:
                self._since = time.monotonic()
            self.threads.add(threading.get_ident())
        try:
            yield
        finally:
            with self._lock:
                self.threads.discard(threading.get_ident())
                if not self.threads:
                    self._earlier += time.monotonic() - self._since

    def seconds(self) -> float:
        """The total so far."""
        with self._lock:
            return self._earlier + (time.monotonic() - self._since if self.threads else 0)


stops = Stops()
