"""Identifies the code that this process runs, so that a message can say whether it has changed since a record."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator
from functools import cache
from itertools import islice
from pathlib import Path
from zlib import crc32

_MAX_FILES = 1000


@cache
def digest(source: str | None) -> str:
    """Covers the modules and packages beside the app's file, as they are at the first call.

    The imported ones would not do, because they differ between a script, a web server and a worker.
    """
    if source is None:
        return ""
    checksum = 0
    for file in (Path(source), *islice(_modules(Path(source).parent), _MAX_FILES)):
        with contextlib.suppress(OSError):
            checksum = crc32(file.read_bytes(), checksum)
    return f"{checksum:08x}"


def _modules(directory: Path) -> Iterator[Path]:
    with contextlib.suppress(OSError):
        yield from sorted(directory.glob("*.py"))
        for marker in sorted(directory.glob("*/__init__.py")):
            yield from _modules(marker.parent)
