"""Formats exceptions for the author of an app."""

from __future__ import annotations

import os
from traceback import TracebackException, format_tb

from .errors import summary

PACKAGE_DIRECTORY = os.path.dirname(__file__) + os.sep
_HIDDEN_PREFIXES = (PACKAGE_DIRECTORY, "<frozen importlib.")
DEV_ROOT = os.environ.get("REKINDLE_DEV_ROOT")
"""Under `rekindle dev`, the project of which this process runs a copy."""
_CODE_ROOT = os.environ.get("REKINDLE_CODE_ROOT")


def user_paths(text: str) -> str:
    """Under `rekindle dev`, replaces the paths of the copied files with those that the user edits."""
    if not (DEV_ROOT and _CODE_ROOT):
        return text
    return text.replace(os.path.realpath(_CODE_ROOT) + os.sep, DEV_ROOT + os.sep)


def user_traceback(error: BaseException) -> str:
    """Formats `error` and its chain without the frames of this package and of the import system."""
    try:
        return _format(TracebackException.from_exception(error))
    except Exception:
        # Formatting reads attributes, which runs the exception's own code. The failure must be reported regardless.
        return "".join(format_tb(error.__traceback__)) + summary(error) + "\n"


def _format(root: TracebackException) -> str:
    pending = [root]
    while pending:
        exception = pending.pop()
        exception.stack[:] = [frame for frame in exception.stack if not frame.filename.startswith(_HIDDEN_PREFIXES)]
        members = getattr(exception, "exceptions", None) or ()
        pending += [other for other in (exception.__cause__, exception.__context__, *members) if other is not None]
    return user_paths("".join(root.format()))
