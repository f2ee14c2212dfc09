"""Classifies the errors of the database drivers. The class decides about retries, and never about a step's outcome."""

from __future__ import annotations

import re

from sqlalchemy import exc

# Lost connections, an idle transaction that the server ended, conflicts, too many connections, and shutdowns.
_TRANSIENT_SQLSTATES = ("08", "25P03", "40001", "40003", "40P01", "53300", "57P")
# Refused logins, an unknown database or schema, and missing tables, columns or privileges.
_SETUP_SQLSTATES = ("28", "3D", "3F", "42")
_READ_ONLY_SQLSTATE = "25006"
# libpq has no code for a refused login, and Python 3.10 has none for the errors of SQLite.
_SETUP_MESSAGES = re.compile(
    "authentication failed|no password supplied|pg_hba.conf|does not exist|not permitted to log in|permission denied for"
    "|no such table|no such column|has no column|unable to open database|readonly database"
)


def is_transient(error: BaseException) -> bool:
    """Whether the database has ended a transaction that may succeed later."""
    if getattr(error, "connection_invalidated", False):
        return True
    if state := _sqlstate(error):
        return state.startswith(_TRANSIENT_SQLSTATES)
    return isinstance(error, exc.OperationalError) and "is locked" in str(error.orig)


def is_outage(error: BaseException) -> bool:
    """Whether an error of connecting, or of a statement on a step's key, may pass. Any other is a set-up error."""
    if state := _sqlstate(error):
        return not state.startswith(_SETUP_SQLSTATES)
    if is_transient(error):
        return True
    if isinstance(error, exc.OperationalError | exc.InterfaceError):
        return not _SETUP_MESSAGES.search(str(error.orig))
    original = _original(error)
    # asyncpg raises the socket's own errors, and one without a code while no host is a primary.
    is_network = isinstance(original, OSError | exc.TimeoutError)
    return is_network or type(original).__name__ == "TargetServerAttributeNotMatched"


def is_read_only(error: BaseException) -> bool:
    """Whether the database has refused a write on a read-only connection."""
    if state := _sqlstate(error):
        return state == _READ_ONLY_SQLSTATE
    return isinstance(error, exc.OperationalError) and "readonly database" in str(error.orig)


def _sqlstate(error: BaseException) -> str:
    original = _original(error)
    return str(getattr(original, "sqlstate", None) or getattr(original, "pgcode", None) or "")


def _original(error: BaseException) -> BaseException | None:
    return error.orig if isinstance(error, exc.DBAPIError) else error
