"""Step attempts that have been recorded as failed, but whose code still runs and may yet take effect."""

from __future__ import annotations

import asyncio
import contextvars
import inspect
import json
from collections.abc import Callable
from typing import TYPE_CHECKING, Any

from ..errors import summary
from .scope import current_step

if TYPE_CHECKING:
    from .instance import Instance
    from .steps import Step

_COMPENSATION_DELAYS = (0, 0.1, 0.5, 2)


class Straggler:
    """Reports and compensates a late success. It is not in the journal, because a crash ends it too."""

    def __init__(self, step: Step, limit: float, has_failed: bool) -> None:
        """`has_failed` is false if the runtime has ended the step's round instead."""
        self.step, self._has_failed = step, has_failed
        self._instance = instance = step.instance
        self.settled: asyncio.Future[None] = instance.loop.create_future()
        """Nothing waits for it any longer, because it has ended or `limit` seconds have passed."""
        self._timer = instance.loop.call_later(limit, self._settle, context=contextvars.Context())
        instance.stragglers.add(self)

    def end(self, value: Any, error: BaseException | None) -> None:
        """Takes what the code returned or raised."""
        step, instance = self.step, self._instance
        if error is not None:
            self._settle()
            return
        fate = "reported as failed" if self._has_failed else "abandoned"
        text = f"step `{step.name}` still succeeded after it was {fate}"
        if step.undo is None:
            instance.warn(f"{text}: its effect has happened, and its result is discarded")
            self._settle()
            return
        instance.warn(f"{text}; its compensation runs now")
        self._task = asyncio.Task(self._compensate(step.undo(value)), loop=instance.loop)

    async def _compensate(self, call: Callable[[], Any]) -> None:
        instance, step = self._instance, self.step
        current_step.set((step.for_undo(self._has_failed), 0))
        failure: Exception | None = None
        for delay in _COMPENSATION_DELAYS:
            await asyncio.sleep(delay)
            try:
                result = await instance.loop.run_in_executor(instance.host.threads, contextvars.copy_context().run, call)
                if inspect.isawaitable(result):
                    await result
            except Exception as error:
                failure = error
            else:
                # The step gets a new idempotency key, in case it runs again. Even an aborted instance reports that.
                text = f"step `{step.name}` was compensated"
                instance.host.write(
                    instance.id, json.dumps({"type": "log", "level": "info", "text": text, "undone": step.key}), ()
                )
                break
        else:
            assert failure is not None
            instance.warn(f"the late effect of step `{step.name}` remains: its compensation raised {summary(failure)}")
        self._settle()

    def _settle(self) -> None:
        self._timer.cancel()
        if not self.settled.done():
            self.settled.set_result(None)
            self._instance.stragglers.discard(self)
            self._instance.host.idle.watch(self._instance)


async def wait(instance: Instance) -> None:
    """Waits for the effects that have to be compensated, and before a restart for all that it could repeat."""
    if awaited := [it.settled for it in instance.stragglers if instance.has_crashed or it.step.undo is not None]:
        await asyncio.wait(awaited)
