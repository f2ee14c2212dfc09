"""Formats exceptions for the author of an app."""

from __future__ import annotations

import os
from traceback import TracebackException

_HIDDEN_PREFIXES = (os.path.dirname(__file__) + os.sep, "<frozen importlib.")


def user_traceback(error: BaseException) -> str:
    """Formats `error` and its chain without the frames of this package and of the import system."""
    root = TracebackException.from_exception(error)
    pending = [root]
    while pending:
        exception = pending.pop()
        exception.stack[:] = [frame for frame in exception.stack if not frame.filename.startswith(_HIDDEN_PREFIXES)]
        members = getattr(exception, "exceptions", None) or ()
        pending += [other for other in (exception.__cause__, exception.__context__, *members) if other is not None]
    return "".join(root.format())
