"""Waiting for a condition."""

import time
from collections.abc import Callable
from typing import TypeVar

from .errors import ClusterError

# In seconds. Only a hang reaches it, also on a loaded machine.
TIMEOUT = 120
_FIRST_INTERVAL_S = 0.01
_MAX_INTERVAL_S = 0.1

T = TypeVar("T")


def until(condition: Callable[[], T | None], what: str = "a condition") -> T:
    """Returns the first true value of `condition`."""
    deadline = time.monotonic() + TIMEOUT
    interval = _FIRST_INTERVAL_S
    while not (value := condition()):
        if time.monotonic() > deadline:
            raise ClusterError(f"timed out waiting for {what}")
        time.sleep(interval)
        interval = min(interval * 1.3, _MAX_INTERVAL_S)
    return value
