"""Writes the output file of `App.map` under a temporary name, and renames it when it is complete. Each operation may be repeated."""

from __future__ import annotations

import contextlib
import os
import re
import shutil
from collections.abc import Iterable
from zlib import crc32

from ..errors import TerminalError

_FORMULA = re.compile(r"'*(\s*[-=+@\uff0d\uff1d\uff0b\uff20]|[\t\r])")
# A `Decimal` arrives as text.
_NEGATIVE_NUMBER = re.compile(r"-[0-9]+(\.[0-9]+)?([eE][-+]?[0-9]+)?")
_NEEDS_QUOTES = re.compile(r'[",;\t\r\n]')


def csv_line(values: Iterable[object], escapes_formulas: bool) -> str:
    """Formats a row. An apostrophe keeps a spreadsheet from evaluating text."""
    cells = []
    for value in values:
        text = "" if value is None else str(value)
        if escapes_formulas and isinstance(value, str) and _is_formula(value):
            text = "'" + text
        cells.append('"' + text.replace('"', '""') + '"' if _NEEDS_QUOTES.search(text) else text)
    return (",".join(cells) or '""') + "\n"


def unescape(text: str) -> str:
    """Removes the apostrophe that `csv_line` adds."""
    return text[1:] if text.startswith("'") and _is_formula(text[1:]) else text


def write(path: str, draft: str | None, offset: int, data: bytes) -> str | None:
    """Writes to the draft with this id or, without one, to the output itself. Returns the id."""
    if os.path.exists(path) and not os.path.isfile(path):
        raise TerminalError(f"the output {path} is not a regular file")
    target = path if draft is None else _draft_path(path, draft)
    mode = os.stat(path).st_mode & 0o777 | 0o200 if os.path.exists(path) else 0o666
    with open(target, "wb", opener=lambda name, flags: os.open(name, flags & ~os.O_TRUNC, mode)) as file:
        if os.fstat(file.fileno()).st_size < offset:
            raise _lost(target, offset)
        file.seek(offset)
        file.write(data)
        file.truncate()
        file.flush()
        os.fsync(file.fileno())
    if not offset:
        _sync_directory(target)
    return draft


def replace(path: str, draft: str, size_bytes: int, checksum: int) -> None:
    """Makes the draft the output, with the permissions of the previous one."""
    source, target = _draft_path(path, draft), os.path.realpath(path)
    written = source if os.path.exists(source) else target
    if not os.path.exists(written) or _checksum(written) != checksum:
        raise _lost(source, size_bytes)
    if written == source:
        with contextlib.suppress(FileNotFoundError, PermissionError):
            shutil.copymode(target, source)
        os.replace(source, target)
    _sync_directory(target)


def discard(path: str, draft: str) -> None:
    """Deletes the draft. A failure to do so must not hide why the session ends."""
    with contextlib.suppress(OSError):
        os.remove(_draft_path(path, draft))


def _is_formula(text: str) -> bool:
    return bool(_FORMULA.match(text)) and not _NEGATIVE_NUMBER.fullmatch(text)


def _draft_path(path: str, draft: str) -> str:
    directory, name = os.path.split(os.path.realpath(path))
    return os.path.join(directory, f".{name[:50]}.{draft}.partial")


def _checksum(path: str) -> int:
    checksum = 0
    with open(path, "rb") as file:
        while block := file.read(1 << 20):
            checksum = crc32(block, checksum)
    return checksum


def _lost(path: str, size_bytes: int) -> OSError:
    return OSError(f"{path} has lost its first {size_bytes} bytes; put the output on storage that all agents share")


def _sync_directory(path: str) -> None:
    if os.name == "posix":
        descriptor = os.open(os.path.dirname(os.path.realpath(path)), os.O_RDONLY)
        try:
            os.fsync(descriptor)
        finally:
            os.close(descriptor)
