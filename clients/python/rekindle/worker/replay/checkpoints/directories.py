"""Packs a directory into a zip archive as a checkpoint's state, and unpacks it for the restored role."""

from __future__ import annotations

import io
import tempfile
import zipfile
from collections.abc import Callable
from pathlib import Path
from typing import Any

from .... import hooks


async def pack(save: Callable[[Path], Any]) -> bytes:
    """Returns an archive of what `save` writes to an empty directory."""
    with tempfile.TemporaryDirectory(prefix="rekindle-checkpoint-") as name:
        await hooks.call(save, Path(name))
        return _archive(Path(name))


def _archive(directory: Path) -> bytes:
    buffer = io.BytesIO()
    with zipfile.ZipFile(buffer, "w", zipfile.ZIP_DEFLATED, compresslevel=1, strict_timestamps=False) as archive:
        for path in sorted(directory.rglob("*")):
            entry = zipfile.ZipInfo.from_file(path, path.relative_to(directory), strict_timestamps=False)
            # Copies of a replicated role compare their archives.
            entry.date_time = (1980, 1, 1, 0, 0, 0)
            archive.writestr(entry, b"" if path.is_dir() else path.read_bytes(), archive.compression, 1)
    return buffer.getvalue()


class SavedDirectory:
    """A temporary directory with the files of a checkpoint."""

    def __init__(self, packed: bytes) -> None:
        self._temporary = tempfile.TemporaryDirectory(prefix="rekindle-checkpoint-")
        self.path = Path(self._temporary.name)
        self.loaded = False
        with zipfile.ZipFile(io.BytesIO(packed)) as archive:
            archive.extractall(self.path)

    def delete(self) -> None:
        """Removes the directory."""
        self._temporary.cleanup()
