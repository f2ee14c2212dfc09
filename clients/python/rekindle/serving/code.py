"""Computes a checksum of the app's source files, so that an error message can say whether the code has changed since a recorded run."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator
from functools import cache
from itertools import islice
from pathlib import Path
from zlib import crc32

from .. import source_files

_MAX_FILES = 1000


@cache
def digest(source: str | None) -> str:
    """Covers the modules and packages beside the app's file, as they are at the first call.

    The imported ones would not do, because they differ between a script, a web server and a worker.
    """
    if source is None:
        return ""
    checksum = 0
    directory = Path(source).parent
    modules = _modules(directory) if directory.is_dir() else _archived_modules(directory)
    for file in (Path(source), *islice(modules, _MAX_FILES)):
        with contextlib.suppress(OSError):
            checksum = crc32(source_files.contents(str(file)) or b"", checksum)
    return f"{checksum:08x}"


def _archived_modules(directory: Path) -> Iterator[Path]:
    """Like `_modules`, in a zip file."""
    from pkgutil import iter_modules

    found = list(iter_modules([str(directory)]))
    yield from sorted([directory / "__init__.py", *(directory / f"{name}.py" for _, name, is_package in found if not is_package)])
    for name in sorted(name for _, name, is_package in found if is_package):
        yield from _archived_modules(directory / name)


def _modules(directory: Path) -> Iterator[Path]:
    with contextlib.suppress(OSError):
        yield from sorted(directory.glob("*.py"))
        for marker in sorted(directory.glob("*/__init__.py")):
            yield from _modules(marker.parent)
