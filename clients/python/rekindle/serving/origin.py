"""Identifies this process by its boot id and pid, so that an agent on the same host can prove that it has died."""

from __future__ import annotations

import os
from pathlib import Path

_START_TIME = 19
"""A field of `/proc/PID/stat`, counted from the one after the command."""


def origin() -> dict[str, object] | None:
    """Returns the `origin` of an `attach` frame, or None without Linux's `/proc`."""
    try:
        return {
            "boot": Path("/proc/sys/kernel/random/boot_id").read_bytes().decode().strip(),
            "namespace": str(Path("/proc/self/ns/pid").readlink()),
            "pid": os.getpid(),
            "started": Path("/proc/self/stat").read_bytes().rpartition(b")")[2].split()[_START_TIME].decode(),
        }
    except (OSError, IndexError):
        return None
