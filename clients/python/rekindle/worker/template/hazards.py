"""Finds the state of a template that its forked workers would share or lose. Each check returns a reason, or "" if there is none."""

from __future__ import annotations

import contextlib
import os
import signal
import sys
import threading
import time
from importlib import import_module

from ... import preloading
from ...errors import AppError, summary

_ROOT_VARIABLE = "REKINDLE_CODE_ROOT"
_MONITORING_TOOLS = 6
_THREAD_EXIT_SECONDS = 0.02


def preload() -> str:
    """Imports the libraries that the app has named."""
    for name in filter(None, os.environ.get(preloading.VARIABLE, "").split(",")):
        try:
            preloading.check([name], os.environ[_ROOT_VARIABLE])
            import_module(name)
        except AppError as error:
            return str(error)
        except Exception as error:
            return f"`preload` names `{name}`, which cannot be imported: {summary(error)}"
    return ""


def in_modules() -> str:
    """Checks for code that has to run in each worker."""
    for name, module in list(sys.modules.items()):
        try:
            # Ordinary attribute access would load a lazy module.
            file = object.__getattribute__(module, "__dict__").get("__file__")
        except AttributeError:
            continue
        if preloading.is_own(file, os.environ[_ROOT_VARIABLE]):
            return f"it has imported {file}, which is part of the app"
        # Debian ships a `sitecustomize` with the standard library.
        if name in ("sitecustomize", "usercustomize") and os.path.dirname(file or "") != os.path.dirname(os.__file__):
            return f"{file} runs at the start of each process"
    return ""


def in_process(inherited: set[int]) -> str:
    """Checks for threads, instrumentation and any descriptor that is not `inherited`."""
    if _has_threads() and not _stops_threads_for_fork():
        return "a library has started a thread"
    for descriptor in _descriptors() - inherited:
        return f"a library keeps {os.readlink(f'/proc/self/fd/{descriptor}')} open"
    monitoring = getattr(sys, "monitoring", None)
    if sys.gettrace() or sys.getprofile() or (monitoring and any(map(monitoring.get_tool, range(_MONITORING_TOOLS)))):
        return "a tracer or profiler is active"
    if any(signal.getitimer(timer)[0] for timer in (signal.ITIMER_REAL, signal.ITIMER_VIRTUAL, signal.ITIMER_PROF)):
        return "a library has set an interval timer"
    return ""


def in_memory() -> str:
    """Checks for memory that one worker could change for all others, such as a `multiprocessing.Lock` that stays locked after a crash."""
    with open("/proc/self/maps", errors="replace") as mappings:
        is_shared = any(line.split()[1][1::2] == "ws" for line in mappings)
    return "a library has created shared memory" if is_shared else ""


def inherited_descriptors() -> set[int]:
    """Those that the agent has passed on, as it does to a cold worker."""
    return set(filter(os.get_inheritable, _descriptors()))


def import_paths() -> list[tuple[int, int] | None]:
    """Changes when a package is installed, or a directory of `sys.path` is replaced."""

    def state(path: str) -> tuple[int, int] | None:
        try:
            status = os.stat(path)
        except OSError:
            return None
        return status.st_ino, status.st_mtime_ns if path.endswith("-packages") else 0

    return [state(path) for path in sys.path]


def reseed() -> None:
    """Gives a forked worker its own global generators. Python does that only for the `random` module."""
    if numpy_random := sys.modules.get("numpy.random"):
        numpy_random.seed()
    if generator := getattr(sys.modules.get("torch"), "default_generator", None):
        generator.seed()


def _descriptors() -> set[int]:
    found = set()
    for descriptor in map(int, os.listdir("/proc/self/fd")):
        # The listing includes its own descriptor, which is closed by now.
        with contextlib.suppress(OSError):
            os.fstat(descriptor)
            found.add(descriptor)
    return found


def _has_threads() -> bool:
    return len(os.listdir("/proc/self/task")) > 1


def _stops_threads_for_fork() -> bool:
    """OpenBLAS, which NumPy loads, ends its threads before a fork, and starts new ones when it needs them."""
    if threading.active_count() > 1:
        return False
    if not (child := os.fork()):
        os._exit(0)
    # It may be waiting for the lock of a thread that it does not have.
    os.kill(child, signal.SIGKILL)
    os.waitpid(child, 0)
    # The kernel still lists a thread for a moment after it has been joined.
    time.sleep(_THREAD_EXIT_SECONDS)
    return not _has_threads()
