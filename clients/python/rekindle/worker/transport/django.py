"""Closes Django's stale database connections around each step, as Django does around each request."""

from __future__ import annotations

import contextlib
import logging
import sys
from collections.abc import Callable
from concurrent.futures import Future
from typing import Any

_shared_check: Future[None] | None = None


def close_old_connections() -> None:
    """Closes those of this thread that are broken, or older than `CONN_MAX_AGE`."""
    if "django.db" in sys.modules:
        _for_each(lambda connection: connection.close_if_unusable_or_obsolete())


def close_connections() -> None:
    """Closes all of this thread."""
    _for_each(lambda connection: connection.close())


def check_shared_connections() -> None:
    """Queues a check ahead of an async step's queries.

    The async ORM runs the queries of all steps on one thread, so only a broken connection may be closed there.
    """
    global _shared_check
    if "django.db" not in sys.modules or (_shared_check and not _shared_check.running() and not _shared_check.done()):
        return
    # The executor takes no work once the interpreter exits.
    with contextlib.suppress(AttributeError, KeyError, RuntimeError):
        _shared_check = sys.modules["asgiref.sync"].SyncToAsync.single_thread_executor.submit(_for_each, _close_if_broken)


def _close_if_broken(connection: Any) -> None:
    if not connection.is_usable():
        connection.close()


def _for_each(action: Callable[[Any], None]) -> None:
    connections = getattr(sys.modules.get("django.db"), "connections", None)
    if connections is None or not sys.modules["django.conf"].settings.configured:
        return
    try:
        for connection in connections.all():
            if connection.connection is not None and not connection.in_atomic_block:
                action(connection)
    except Exception as error:
        logging.getLogger("rekindle").warning("cannot close a connection of Django: %s", error)
