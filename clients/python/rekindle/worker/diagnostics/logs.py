"""Sends the `logging` records of roles and steps to their session's log."""

from __future__ import annotations

import asyncio
import logging
import os
import sys
import threading

from ...errors import printable
from ..replay.scope import current_run
from ..steps import current_attempt


class SessionLogHandler(logging.Handler):
    """Must be created in the thread of the event loop."""

    def __init__(self, loop: asyncio.AbstractEventLoop, print_others: bool) -> None:
        super().__init__()
        self._loop = loop
        self._loop_thread = threading.get_ident()
        self._process = os.getpid()
        self._print_others = print_others

    def emit(self, record: logging.LogRecord) -> None:
        """Sends a record of an instance as a `log` frame."""
        try:
            attempt = current_attempt.get()
            run = attempt.call.run if attempt else current_run.get()
            # A forked child inherits the context, but not the connection.
            if run is None or os.getpid() != self._process:
                if self._print_others:
                    print(f"{record.levelname} {record.name}: {self.format(record)}", file=sys.stderr)
            elif threading.get_ident() == self._loop_thread:
                run.link.log(record.levelname.lower(), printable(self.format(record)))
            else:
                self._loop.call_soon_threadsafe(run.link.log, record.levelname.lower(), printable(self.format(record)))
        except Exception:
            self.handleError(record)


def install(loop: asyncio.AbstractEventLoop) -> None:
    """Adds the handler to the root logger. The level is INFO unless the app has configured logging."""
    root = logging.getLogger()
    if not root.handlers and root.level == logging.WARNING:
        root.setLevel(logging.INFO)
    root.addHandler(SessionLogHandler(loop, print_others=not root.handlers))
