"""Runs each of the app's `on_load` hooks once per process, and keeps its result for the roles to read as `ctx.loaded`."""

from __future__ import annotations

import asyncio
import contextvars
import inspect
from functools import partial
from typing import Any

from .. import hooks
from .diagnostics import logs
from .transport import loops


class Loader:
    """Holds what the functions returned. One that raised is called again for the next instance."""

    def __init__(
        self,
        functions: hooks.Hooks,
        loop: asyncio.AbstractEventLoop,
        context: contextvars.Context,
        state: Any = None,
        step_loop: asyncio.AbstractEventLoop | None = None,
    ) -> None:
        """`state` takes the place of the function for all roles."""
        self._state = state
        self._step_loop = step_loop
        self._functions = functions
        self._loop = loop
        self._context = context
        self._calls: dict[hooks.Hook, asyncio.Task[Any]] = {}

    async def load(self, role: str) -> Any:
        """Returns the value of `ctx.loaded`."""
        function = self._functions.get(role, or_general=self._state is None)
        if function is None:
            return self._state
        call = self._calls.get(function)
        if call is None or (call.done() and (call.cancelled() or call.exception() is not None)):
            # The task belongs to no instance, so it outlives the one that asked first.
            call = self._calls[function] = self._context.copy().run(asyncio.Task, self._run(function), loop=self._loop)
        return call.result() if call.done() else await asyncio.shield(call)

    async def _run(self, function: hooks.Hook) -> Any:
        with logs.configurable():
            # A pool that the function opens must belong to the loop of the steps.
            if self._step_loop is not None and inspect.iscoroutinefunction(function):
                return await loops.run_on(self._step_loop, partial(hooks.call, function))
            return await hooks.call(function)
