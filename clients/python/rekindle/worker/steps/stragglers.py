"""Step attempts that have been recorded as failed, but whose code still runs and may yet take effect."""

from __future__ import annotations

import asyncio
import contextvars
import inspect
import json
from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING, Any

from ...errors import Aborted, summary
from . import current_attempt

if TYPE_CHECKING:
    from .attempt import Attempt

_COMPENSATION_DELAYS = (0, 0.1, 0.5, 2)


class Straggler:
    """Reports and compensates a late success. It is not in the journal, because a crash ends it too."""

    def __init__(self, attempt: Attempt, unsettled: set[Straggler], limit: float, has_failed: bool) -> None:
        """`has_failed` is false if the runtime has ended the step's round instead."""
        self.call = attempt.call
        self._attempt, self._has_failed = attempt, has_failed
        self._unsettled = unsettled
        self.settled: asyncio.Future[None] = self.call.run.loop.create_future()
        """Nothing waits for it any longer, because it has ended or `limit` seconds have passed."""
        self._timer = self.call.run.loop.call_later(limit, self._settle, context=contextvars.Context())
        unsettled.add(self)

    def end(self, value: Any, error: BaseException | None) -> None:
        """Takes what the code returned or raised."""
        call, run = self.call, self.call.run
        # Without the lease, another worker may already rely on the effect.
        if error is not None or (run.resources.lease is not None and not run.resources.lease.is_valid()):
            self._settle()
            return
        fate = "reported as failed" if self._has_failed else "abandoned"
        text = f"step `{call.name}` still succeeded after it was {fate}"
        if call.compensation is None:
            run.link.warn(f"{text}: its effect has happened, and its result is discarded")
            self._settle()
            return
        run.link.warn(f"{text}; its compensation runs now")
        undo = call.compensation.bind(value)
        if run.resources.mocks is not None:
            undo = run.resources.mocks.replace(call, undo)
        self._task = asyncio.Task(self._compensate(undo), loop=run.loop)

    async def _compensate(self, undo: Callable[[], Any]) -> None:
        call, run = self.call, self.call.run
        current_attempt.set(self._attempt.for_undo(self._has_failed))
        failure: Exception | None = None
        for delay in _COMPENSATION_DELAYS:
            await asyncio.sleep(delay)
            try:
                await self._call(undo)
            except Aborted:
                break
            except Exception as error:
                failure = error
            else:
                # The step gets a new idempotency key, in case it runs again. Even an aborted instance reports that.
                text = f"step `{call.name}` was compensated"
                header = {"type": "log", "level": "info", "text": text}
                if run.has_ledger:
                    run.link.write(json.dumps({"type": "undone", "key": call.key}), always=True)
                else:
                    header["undone"] = call.key
                run.link.write(json.dumps(header), always=True)
                break
        else:
            assert failure is not None
            run.link.warn(f"the late effect of step `{call.name}` remains: its compensation raised {summary(failure)}")
        self._settle()

    async def _call(self, undo: Callable[[], Any]) -> None:
        run, lease = self.call.run, self.call.run.resources.lease
        body = undo if lease is None else partial(lease.call, undo)
        result = await run.loop.run_in_executor(run.resources.threads, contextvars.copy_context().run, body)
        if inspect.isawaitable(result):
            await (result if lease is None else lease.wait(lambda: result))

    def _settle(self) -> None:
        self._timer.cancel()
        if not self.settled.done():
            self.settled.set_result(None)
            self._unsettled.discard(self)
            self.call.run.link.note_activity()


async def wait(stragglers: set[Straggler], has_crashed: bool) -> None:
    """Waits for the effects that have to be compensated, and before a restart for all that it could repeat."""
    if awaited := [it.settled for it in stragglers if has_crashed or it.call.compensation is not None]:
        await asyncio.wait(awaited)
