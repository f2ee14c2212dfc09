"""Keeps the results of the LangGraph `@task` functions that a graph node calls, so that they do not run again when the node restarts."""

from __future__ import annotations

import asyncio
import itertools
from collections.abc import Callable
from concurrent.futures import Future
from functools import partial
from typing import Any

from langgraph.errors import GraphInterrupt

from ..errors import UsageError
from .values import SERIALIZER


def _on_this_loop(future: Any) -> Any:
    """Under `app.serve`, a step does not run on the loop of its graph."""
    if not isinstance(future, asyncio.Future) or future.get_loop() is asyncio.get_running_loop():
        return future
    return asyncio.wrap_future(asyncio.run_coroutine_threadsafe(asyncio.wait_for(future, None), future.get_loop()))


class TaskResults:
    """As in LangGraph, a call is identified by its position."""

    def __init__(self) -> None:
        self.results: dict[int, tuple[str, bytes] | None] = {}
        self.was_interrupted = False

    def wrap(self, schedule: Callable[..., Any]) -> Callable[..., Any]:
        """Returns the function through which one run of the node calls its tasks."""
        positions = itertools.count()

        def call(function: Any, *args: Any, **kwargs: Any) -> Any:
            position = next(positions)
            if position not in self.results:
                future = _on_this_loop(schedule(function, *args, **kwargs))
                future.add_done_callback(partial(self._note, position))
                return future
            if (result := self.results[position]) is None:
                raise UsageError(f"the result of the `@task` {function!r} cannot be saved, so its node cannot resume")
            try:
                future = asyncio.get_running_loop().create_future()
            except RuntimeError:
                future = Future()
            future.set_result(SERIALIZER.loads_typed(result))
            return future

        return call

    def _note(self, position: int, future: Any) -> None:
        if future.cancelled():
            return
        self.was_interrupted |= isinstance(future.exception(), GraphInterrupt)
        if future.exception() is None:
            try:
                self.results[position] = SERIALIZER.dumps_typed(future.result())
            except TypeError:
                self.results[position] = None
