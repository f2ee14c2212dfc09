"""Restores a path that another operating system has recorded, and whose class cannot be instantiated here.

A `Path` that was recorded on Windows replays as a `Path` on Linux, and the reverse. If the other system would read it
differently, as it would a drive letter, it replays as a pure path of the recording system. As a step's argument, a path
matches across systems too.
"""

from __future__ import annotations

import os
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from pathlib import PurePath

_FOREIGN_CLASS = "PosixPath" if os.name == "nt" else "WindowsPath"
FOREIGN_NAMES = frozenset({f"pathlib:{_FOREIGN_CLASS}", f"pathlib._local:{_FOREIGN_CLASS}"})


def restore(text: str) -> PurePath:
    """Returns a `Path`, or a pure path if this system would read it differently, as it would a drive letter."""
    from pathlib import Path, PurePosixPath, PureWindowsPath

    recorded = PurePosixPath(text) if os.name == "nt" else PureWindowsPath(text)
    native = Path(recorded.as_posix())
    return native if (native.drive, native.as_posix()) == (recorded.drive, recorded.as_posix()) else recorded
