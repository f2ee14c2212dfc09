"""Records which role instance created each asyncio lock, event or queue, so that a wait for a role's own one does not prevent eviction.

Only the role's own tasks can release a primitive that its code created, so a task that waits for one does not keep the
session in memory. That does not hold for a global primitive, or for one of a library, which may stand for a socket.
"""

from __future__ import annotations

import asyncio
import functools
import os
import sys
from typing import Any

from ...source_files import is_own
from .scope import current_run

_CLASSES = (asyncio.Event, asyncio.Lock, asyncio.Condition, asyncio.Semaphore, asyncio.BoundedSemaphore, asyncio.Queue)
OWNER = "_rekindle_instance"


@functools.cache
def track() -> None:
    """Wraps the constructors. Code outside roles is not affected."""
    for cls in _CLASSES:
        _track(cls)


def _track(cls: Any) -> None:
    original = cls.__init__

    @functools.wraps(original)
    def initialise(self: Any, *arguments: Any, **keywords: Any) -> None:
        original(self, *arguments, **keywords)
        run = current_run.get()
        if run is not None and _is_role_code(sys._getframe(1).f_globals, run.resources.source):
            setattr(self, OWNER, run.link.id)

    cls.__init__ = initialise


def _is_role_code(module: dict[str, Any], source: str | None) -> bool:
    # `as_completed` waits on a queue.
    if module.get("__name__") == "asyncio.tasks":
        return True
    file = module.get("__file__")
    if source is None or file is None:
        return False
    directory = os.path.join(os.path.dirname(source), "")
    # An installed app may have libraries in its directory.
    if (loaded := sys.modules.get(module.get("__name__", ""))) is not None and not is_own(loaded):
        return False
    return bool(file.startswith(directory) and "-packages" + os.sep not in file[len(directory) :])
