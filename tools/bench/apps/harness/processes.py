"""Starts, measures and stops the descendants of this process. No other process is ever signalled."""

import asyncio
import contextlib
import ctypes
import signal
import subprocess
import time
from collections import defaultdict
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any, TypeVar

import psutil

T = TypeVar("T")

WORKER_COMMAND = ["-m", "rekindle", "worker"]
TEMPLATE_COMMAND = ["-m", "rekindle", "zygote"]

_PR_SET_CHILD_SUBREAPER = 36
_groups: dict[psutil.Process, str] = {}
# The last reading of each process, so that those that have exited still count.
_cpu_seconds: dict[psutil.Process, float] = {}
_wake_ups: dict[tuple[psutil.Process, str], int] = {}


def adopt_orphans() -> None:
    """Keeps a process among our descendants after its parent has exited."""
    ctypes.CDLL(None).prctl(_PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0)


def spawn(group: str, log: str, *command: str, **options: Any) -> subprocess.Popen[bytes]:
    """Starts a process that is accounted to `group` together with its descendants."""
    with open(f"{log}.log", "ab") as output:
        return account(group, subprocess.Popen(command, stdout=output, stderr=output, **options))


def account(group: str, child: subprocess.Popen[bytes]) -> subprocess.Popen[bytes]:
    """Accounts a process and its descendants to `group`."""
    assign(group, psutil.Process(child.pid))
    return child


def assign(group: str, process: psutil.Process) -> None:
    """Like `account`, for a process that a library has started."""
    _groups[process] = group


def family() -> Iterator[tuple[str, psutil.Process]]:
    """Yields this process and its live descendants, each with its group."""
    own = psutil.Process()
    for process in [own, *own.children(recursive=True)]:
        with contextlib.suppress(psutil.Error):
            if process not in _groups:
                _groups[process] = next((_groups[p] for p in process.parents() if p in _groups), "client")
            if _groups[process] == "agents" and process.cmdline()[1:4] in (WORKER_COMMAND, TEMPLATE_COMMAND):
                _groups[process] = "workers"
            if process.status() != psutil.STATUS_ZOMBIE:
                yield _groups[process], process


def running(command: list[str]) -> list[int]:
    """Returns the agents' processes whose arguments begin with `command`."""
    found = []
    for group, process in family():
        with contextlib.suppress(psutil.Error):
            if group == "workers" and process.cmdline()[1:4] == command:
                found.append(process.pid)
    return found


def cpu_seconds() -> dict[str, float]:
    """Returns the CPU time of each group so far."""
    for _, process in family():
        with contextlib.suppress(OSError):
            # The id that `clock_getcpuclockid` returns. The ticks in /proc are too coarse for an idle process.
            _cpu_seconds[process] = time.clock_gettime(~process.pid << 3 | 2)
    totals: dict[str, float] = defaultdict(float)
    for process, seconds in _cpu_seconds.items():
        totals[_groups[process]] += seconds
    return totals


def wake_ups() -> dict[str, float]:
    """Returns how often the threads of each group have been given a core so far."""
    for _, process in family():
        with contextlib.suppress(OSError):
            for thread in Path(f"/proc/{process.pid}/task").iterdir():
                _wake_ups[process, thread.name] = int((thread / "schedstat").read_text().split()[2])
    totals: dict[str, float] = defaultdict(float)
    for (process, _), count in _wake_ups.items():
        totals[_groups[process]] += count
    return totals


def memory_bytes() -> dict[str, float]:
    """Returns the proportional set size of each group, in which shared pages count once."""
    totals: dict[str, float] = defaultdict(float)
    for group, process in family():
        with contextlib.suppress(psutil.Error):
            totals[group] += process.memory_full_info().pss
    return totals


def growth(before: dict[str, float], after: dict[str, float], factor: float) -> dict[str, float]:
    """Returns the scaled difference by group."""
    return {group: (after.get(group, 0) - before.get(group, 0)) * factor for group in sorted(before | after)}


def describe(parts: dict[str, float], unit: str) -> str:
    """Formats a total and its parts."""
    listed = ", ".join(f"{group} {value:.3f}" for group, value in parts.items())
    return f"{sum(parts.values()):.3f} {unit} ({listed})"


def kill(pid: int) -> float:
    """Sends SIGKILL to a descendant, and returns the monotonic time of the signal."""
    cpu_seconds()
    victim = psutil.Process(pid)
    if psutil.Process() not in victim.parents():
        raise RuntimeError(f"process {pid} was not started by the benchmark")
    killed = time.monotonic()
    victim.kill()
    return killed


def stop_descendants() -> None:
    """Stops all descendants. Agents get a moment to remove their cgroups, and PostgreSQL its shared memory."""
    own = psutil.Process()
    stopping = []
    for process in own.children(recursive=True):
        with contextlib.suppress(psutil.Error):
            if process.cmdline()[1:3] == ["agent", "start"]:
                process.terminate()
                stopping.append(process)
            elif process.cmdline()[1:3] == ["-D", "postgres"]:
                process.send_signal(signal.SIGQUIT)
                stopping.append(process)
    psutil.wait_procs(stopping, timeout=8)
    for _ in range(50):
        if not (remaining := own.children(recursive=True)):
            return
        for process in remaining:
            with contextlib.suppress(psutil.Error):
                process.kill()
        psutil.wait_procs(remaining, timeout=0.2)


async def until(condition: Callable[[], T | None], what: str, timeout: float = 60, interval: float = 0.05) -> T:
    """Polls until `condition` returns a true value, and returns that."""
    deadline = time.monotonic() + timeout
    while not (value := condition()):
        if time.monotonic() > deadline:
            raise TimeoutError(f"waited {timeout:g} s for {what}")
        await asyncio.sleep(interval)
    return value
