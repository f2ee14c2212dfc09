"""Step attempts that have been recorded as failed, but whose code still runs and may yet take effect."""

from __future__ import annotations

import asyncio
import contextvars
import inspect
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

    def __init__(self, step: Step, limit: float) -> None:
        self.step = step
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
        text = f"step `{step.name}` still succeeded after it was {'abandoned' if instance.aborted else 'reported as failed'}"
        # The role has crashed, and its next attempt would take the compensated effect for its own.
        is_found_again = instance.has_crashed and (step.idempotent or step.unknown is not None)
        if step.undo is None or is_found_again:
            instance.warn(f"{text}: its effect has happened, and its result is discarded")
            self._settle()
            return
        instance.warn(f"{text}; its compensation runs now")
        self._task = asyncio.Task(self._compensate(step.undo(value)), loop=instance.loop)

    async def _compensate(self, call: Callable[[], Any]) -> None:
        instance, step = self._instance, self.step
        current_step.set((step.for_undo(), 0))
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
