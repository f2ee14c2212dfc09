"""Runs each `on_load` function once per process."""

from __future__ import annotations

import asyncio
import contextvars
from typing import Any

from .. import hooks


class Loader:
    """Holds what the functions returned. One that raised is called again for the next instance."""

    def __init__(self, functions: hooks.Hooks, loop: asyncio.AbstractEventLoop, context: contextvars.Context) -> None:
        self._functions = functions
        self._loop = loop
        self._context = context
        self._calls: dict[hooks.Hook, asyncio.Task[Any]] = {}

    async def load(self, role: str) -> Any:
        """Returns the value of `ctx.loaded`."""
        function = self._functions.get(role)
        if function is None:
            return None
        call = self._calls.get(function)
        if call is None or (call.done() and (call.cancelled() or call.exception() is not None)):
            # The task belongs to no instance, so it outlives the one that asked first.
            call = self._calls[function] = self._context.copy().run(asyncio.Task, hooks.call(function), loop=self._loop)
        return call.result() if call.done() else await asyncio.shield(call)
