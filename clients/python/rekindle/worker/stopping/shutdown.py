"""Recognises a step that failed because its subprocess got the signal which stops the worker."""

from __future__ import annotations

import signal
import subprocess

SIGNAL_DELAY = 1.0
"""How much later than a subprocess the worker's host may react to a signal."""

# A shell reports the death of its command as 128 plus the signal.
_STATUSES = frozenset(status for number in (signal.SIGINT, signal.SIGTERM) for status in (-number, 128 + number))
_MAX_CAUSES = 16


def died_of_signal(error: BaseException | None) -> bool:
    """Whether the error or one of its causes is that of such a subprocess."""
    for _ in range(_MAX_CAUSES):
        if error is None:
            break
        if isinstance(error, subprocess.CalledProcessError) and error.returncode in _STATUSES:
            return True
        error = error.__cause__ or error.__context__
    return False
