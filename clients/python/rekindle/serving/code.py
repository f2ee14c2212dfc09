"""Identifies the code that this process has loaded, so that a message can say whether it has changed since a record."""

from __future__ import annotations

import contextlib
import os
import sys
from functools import cache
from pathlib import Path
from zlib import crc32


@cache
def digest(source: str | None) -> str:
    """Covers the imported modules in and below the directory of the app's file, as they are at the first call."""
    if source is None:
        return ""
    directory = os.path.join(os.path.dirname(source), "")
    files = {getattr(module, "__dict__", {}).get("__file__") for module in list(sys.modules.values())}
    own = (file for file in {source, *files} if isinstance(file, str) and file.startswith(directory))
    checksum = 0
    for file in sorted(file for file in own if f"-packages{os.sep}" not in file.removeprefix(directory)):
        with contextlib.suppress(OSError):
            checksum = crc32(Path(file).read_bytes(), checksum)
    return f"{checksum:08x}"
