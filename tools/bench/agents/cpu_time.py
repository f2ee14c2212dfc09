"""The CPU time of process trees."""

import contextlib

import psutil


def cpu_seconds(*roots: psutil.Process) -> float:
    """Returns the CPU time of some processes and their descendants, including those that have ended."""
    total = 0.0
    for process in (member for root in roots for member in [root, *root.children(recursive=True)]):
        with contextlib.suppress(psutil.NoSuchProcess):
            total += sum(process.cpu_times()[:4])
    return total
