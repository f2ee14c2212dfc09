"""The progress lines of `rekindle test`."""

from __future__ import annotations

import sys
import time

_INTERVAL_SECONDS = 2.0


class ProgressPrinter:
    """Prints the number of crash points to standard error, and then every few seconds how many are done."""

    def __init__(self) -> None:
        self._printed_at = 0.0

    def __call__(self, done: int, total: int) -> None:
        """Is called before each run with a crash."""
        now = time.monotonic()
        if done == 0 and not self._printed_at:
            print(f"ran the session without a crash; testing {total} crash points", file=sys.stderr)
        elif now - self._printed_at >= _INTERVAL_SECONDS:
            print(f"tested {done} of {total} crash points", file=sys.stderr)
        else:
            return
        self._printed_at = now
