"""Formats tracebacks for the author of an app: without the SDK's frames, with the paths that the author edits, and within a size limit."""

from __future__ import annotations

import os
from traceback import FrameSummary, TracebackException, format_tb

from .errors import summary

PACKAGE_DIRECTORY = os.path.dirname(__file__) + os.sep
_HIDDEN_PREFIXES = (PACKAGE_DIRECTORY, "<frozen importlib.")
_STANDARD_LIBRARY = os.path.dirname(os.__file__) + os.sep
_LINE_CHARACTERS = 400
DEV_ROOT = os.environ.get("REKINDLE_DEV_ROOT")
"""Under `rekindle dev`, the project of which this process runs a copy."""
_CODE_ROOT = os.environ.get("REKINDLE_CODE_ROOT")


def user_paths(text: str) -> str:
    """Under `rekindle dev`, replaces the paths of the copied files with those that the user edits."""
    if not (DEV_ROOT and _CODE_ROOT):
        return text
    return text.replace(os.path.realpath(_CODE_ROOT) + os.sep, DEV_ROOT + os.sep)


def user_traceback(error: BaseException, *, libraries: bool = True) -> str:
    """Formats `error` and its chain without the frames of this package and of the import system.

    Without `libraries`, only the first and the last frame of each exception may be in a library.
    """
    try:
        return _format(TracebackException.from_exception(error), libraries)
    except Exception:
        # Formatting reads attributes, which runs the exception's own code. The failure must be reported regardless.
        return "".join(format_tb(error.__traceback__)) + summary(error) + "\n"


def short_traceback(error: BaseException, limit: int) -> str:
    """Formats `error` in at most `limit` bytes. It omits libraries' frames first, then long lines, then the middle."""
    if _size(text := user_traceback(error)) <= limit:
        return text
    lines = ["Frames of libraries are omitted.", *user_traceback(error, libraries=False).splitlines()]
    if _size("\n".join(lines)) >= limit:
        # A cut between words leaves no part of a secret, which could not be masked.
        lines = [it if len(it) <= _LINE_CHARACTERS else it[:_LINE_CHARACTERS].rpartition(" ")[0] + " …" for it in lines]
    if _size("\n".join(lines)) >= limit:
        end = _first_lines(lines[::-1], limit // 2 - 8)[::-1]
        lines = [*_first_lines(lines, limit // 2), "  …", *end]
    return "\n".join(lines) + "\n"


def _size(text: str) -> int:
    return len(text.encode(errors="backslashreplace"))


def _first_lines(lines: list[str], limit: int) -> list[str]:
    kept = []
    for line in lines:
        if (limit := limit - _size(line) - 1) < 0:
            break
        kept.append(line)
    return kept


def _is_library(frame: FrameSummary) -> bool:
    directories = frame.filename.split(os.sep)
    return frame.filename.startswith(_STANDARD_LIBRARY) or not {"site-packages", "dist-packages"}.isdisjoint(
        directories
    )


def _format(root: TracebackException, libraries: bool) -> str:
    pending = [root]
    while pending:
        exception = pending.pop()
        exception.stack[:] = [frame for frame in exception.stack if not frame.filename.startswith(_HIDDEN_PREFIXES)]
        if not libraries:
            exception.stack[1:-1] = [frame for frame in exception.stack[1:-1] if not _is_library(frame)]
        members = getattr(exception, "exceptions", None) or ()
        pending += [other for other in (exception.__cause__, exception.__context__, *members) if other is not None]
    return user_paths("".join(root.format()))
