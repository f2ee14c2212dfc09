"""Passes the `logging` records of roles and steps to their session's log, and once to the user's handlers."""

from __future__ import annotations

import contextlib
import logging
import os
import sys
from collections.abc import Iterator
from functools import cache
from typing import Any

from ...errors import printable
from ...tracebacks import DEV_ROOT, user_paths, user_traceback
from ..replay.observation import FAILURE_LOGGER
from ..replay.run import RoleRun
from ..replay.scope import current_run
from ..steps import current_attempt

_FORMATTER = logging.Formatter()


class _Fallback(logging.Handler):
    """Prints the records from outside sessions, for as long as the app has no handler."""

    def emit(self, record: logging.LogRecord) -> None:
        try:
            is_wanted = not hasattr(record, "rekindle_session") or (DEV_ROOT and record.name != FAILURE_LOGGER)
            if is_wanted and all(it is self for each in _chain(logging.getLogger(record.name)) for it in each.handlers):
                print(f"{record.levelname} {record.name}: {self.format(record)}", file=sys.stderr)
        except Exception:
            self.handleError(record)


_FALLBACK = _Fallback()


def install() -> None:
    """Gives a worker process the level INFO and a handler, unless the app has configured logging."""
    root = logging.getLogger()
    if not root.handlers:
        logging.lastResort = _FALLBACK
        root.addHandler(_FALLBACK)
        if root.level == logging.WARNING:
            root.setLevel(logging.INFO)


@contextlib.contextmanager
def configurable() -> Iterator[None]:
    """Lets `logging.basicConfig` work, which does nothing while the root logger has a handler."""
    root = logging.getLogger()
    was_installed = _FALLBACK in root.handlers
    root.removeHandler(_FALLBACK)
    try:
        yield
    finally:
        if was_installed and not root.handlers:
            root.addHandler(_FALLBACK)


@cache
def observe() -> None:
    """Extends the filtering of all loggers. It changes no handler or level, and no record from outside a session.

    A filter object would have to be added to each logger or handler, including those that the app creates later.
    """
    apply_filters = logging.Logger.filter

    def filter(logger: logging.Logger, record: logging.LogRecord) -> Any:
        attempt = current_attempt.get()
        run = attempt.call.run if attempt else current_run.get()
        # A forked child inherits the context, but not the connection.
        if run is None or os.getpid() != run.resources.process:
            return apply_filters(logger, record)
        is_failure = record.name == FAILURE_LOGGER
        vars(record).update(
            rekindle_session=run.start["session"],
            rekindle_role=run.start["role"],
            rekindle_labels=dict(run.start["ledger"].get("labels", ())),
            rekindle_step=attempt.call.name if attempt else None,
            rekindle_attempt=attempt.true_number if attempt else None,
        )
        if DEV_ROOT:
            record.pathname = user_paths(record.pathname)
            if record.exc_info and record.exc_info[1] is not None:
                record.exc_text = user_traceback(record.exc_info[1]).rstrip()
        if not (verdict := apply_filters(logger, record)):
            return False
        if is_failure:
            # The agent writes the session's own line about a failure.
            if DEV_ROOT and not any(_is_console(it) for each in _chain(logger) for it in each.handlers):
                print(_FORMATTER.format(record), file=sys.stderr)
            return verdict
        if logging.getLogger() in _chain(logger):
            _copy_to_session(run, verdict if isinstance(verdict, logging.LogRecord) else record)
        # After an abort, the role only unwinds, and a later instance runs its `finally` blocks in earnest.
        is_new = attempt or (not run.link.is_aborted and run.cursor.note_line(record.pathname, record.lineno))
        return verdict if is_new else False

    logging.Logger.filter = filter  # type: ignore[method-assign, assignment]


def _chain(logger: logging.Logger | None) -> Iterator[logging.Logger]:
    """The loggers whose handlers get a record."""
    while logger is not None:
        yield logger
        logger = logger.parent if logger.propagate else None


def _is_console(handler: logging.Handler) -> bool:
    return getattr(handler, "stream", None) in (sys.stdout, sys.stderr)


def _copy_to_session(run: RoleRun, record: logging.LogRecord) -> None:
    cached = record.exc_text
    try:
        level, text = record.levelname.lower(), printable(_FORMATTER.format(record))
        if run.is_on_loop():
            run.link.log(level, text)
        elif not run.loop.is_closed():
            run.loop.call_soon_threadsafe(run.link.log, level, text)
    except Exception:
        _FALLBACK.handleError(record)
    finally:
        # The user's formatter may have its own format for exceptions.
        record.exc_text = cached
