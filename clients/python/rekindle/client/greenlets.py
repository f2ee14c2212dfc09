"""Adapts the client to gevent, whose threads are greenlets, and refuses to run a worker there: the roles' event loop cannot work."""

from __future__ import annotations

import contextlib
import functools
import sys
from collections.abc import Iterator
from importlib import import_module

from ..errors import UsageError

REFUSAL = (
    "an app cannot be served in a process whose threads gevent has patched\n"
    "hint: use `rekindle.Client()` here and run `rekindle worker` beside it, or use Gunicorn's `-k gthread`"
)


def adapt_grpc() -> None:
    """Lets other greenlets run during a call."""
    if is_patched():
        _initialise_grpc()


def require_threads() -> None:
    """Raises `UsageError` under gevent."""
    if is_patched():
        raise UsageError(REFUSAL)


@contextlib.contextmanager
def refusing_patch() -> Iterator[None]:
    """Makes `patch_all` itself raise, if gevent is imported. Gunicorn applies it after `post_fork`."""
    subscribers = import_module("gevent.events").subscribers if "gevent" in sys.modules else []
    subscribers.append(_refuse)
    try:
        yield
    finally:
        subscribers.remove(_refuse)


def _refuse(event: object) -> None:
    if hasattr(event, "will_patch_module") and event.will_patch_module("thread"):
        raise UsageError(REFUSAL)


def is_patched() -> bool:
    """Whether gevent has replaced the threads."""
    is_module_patched = getattr(sys.modules.get("gevent.monkey"), "is_module_patched", None)
    return is_module_patched is not None and bool(is_module_patched("threading"))


@functools.cache
def _initialise_grpc() -> None:
    import_module("grpc.experimental.gevent").init_gevent()
