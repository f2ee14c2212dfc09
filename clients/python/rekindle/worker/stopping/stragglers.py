"""Tracks the step attempts that have been recorded as failed, but whose code still runs and may yet take effect."""

from __future__ import annotations

import asyncio
import contextlib
import contextvars
import inspect
import itertools
import json
from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING, Any

from ... import codecs
from ...codecs import Encoded, exact
from ...errors import Aborted, PayloadError, summary
from ...masking import masked
from ..steps import current_attempt
from ..transport import Header
from ..transport.grant import Send

if TYPE_CHECKING:
    from ..steps.attempt import Attempt

_ANSWER_SECONDS = 600
"""An agent that takes longer is lost, and the session's next agent decides."""
_REROUTE_DELAYS = (0, 0.1, 0.2, 0.5, *[1] * 60)
"""Before each search for the session's agent. After the last, the step stays in doubt."""

_ids = itertools.count(1)
_awaited: dict[int, asyncio.Future[Header]] = {}


class Straggler:
    """Reports a late success, and compensates it if the agent asks for that."""

    def __init__(self, attempt: Attempt, unsettled: set[Straggler], limit: float, has_failed: bool) -> None:
        """`has_failed` is false if the runtime has ended the step's round instead."""
        self.call = attempt.call
        self._attempt, self._has_failed = attempt, has_failed
        self._unsettled = unsettled
        self._lease = self.call.run.resources.lease
        """That of the connection whose agent directs the compensation."""
        self.settled: asyncio.Future[None] = self.call.run.loop.create_future()
        """Nothing waits for it any longer, because it has ended or `limit` seconds have passed."""
        self._timer = self.call.run.loop.call_later(limit, self._settle, context=contextvars.Context())
        unsettled.add(self)

    def end(self, value: Any, error: BaseException | None) -> None:
        """Takes what the code returned or raised."""
        call, run = self.call, self.call.run
        # Without the lease, another worker may already rely on the effect. Only an agent that knows of a timeout can tell.
        if error is not None or (call.readonly and call.is_abandoned) or (self._is_cut_off() and not self._has_failed):
            self._settle()
            return
        fate = "reported as failed" if self._has_failed else "abandoned"
        text = f"step `{call.name}` still succeeded after it was {fate}"
        if call.compensation is None:
            run.link.warn(f"{text}: its effect has happened, and its result is discarded")
            self._settle()
            return
        run.link.warn(text)
        undo = call.compensation.bind(value)
        if run.resources.mocks is not None:
            undo = run.resources.mocks.replace(call, undo)
        self._task = asyncio.Task(self._follow_agent(undo, value), loop=run.loop)
        self._task.add_done_callback(lambda _: self._settle())
        if self._attempt.place is not None:
            self._attempt.place.keep_for(self._task)

    def _is_cut_off(self) -> bool:
        return self._lease is not None and not self._lease.is_valid()

    async def _follow_agent(self, undo: Callable[[], Any], value: Any) -> None:
        run = self.call.run
        if not (self._has_failed and self._is_cut_off()):
            await self._offer(partial(run.link.write, always=True), undo, value)
            return
        for delay in _REROUTE_DELAYS:
            await asyncio.sleep(delay)
            for lease, write in list(run.resources.connections.items()):
                self._lease = lease
                if lease.is_valid() and await self._offer(partial(write, run.link.id), undo, value):
                    return

    async def _offer(self, send: Send, undo: Callable[[], Any], value: Any) -> bool:
        """Returns False if the agent cannot judge the success now."""
        call, id = self.call, next(_ids)
        self._report(send, id, value)
        while "after_ms" in (answer := await _answer(id)):
            error = await self._try(undo, answer["after_ms"] / 1000, call.origin or call.key, answer["execution"])
            send(json.dumps({"type": "undid", "id": id, "error": error and masked(error)}), ())
            if error is None:
                break
        return not answer.get("retry")

    def _report(self, send: Send, id: int, value: Any) -> None:
        call, run = self.call, self.call.run
        assert call.compensation is not None
        encoded: Encoded = ("", ())
        # Without a description, only this process can compensate it.
        with contextlib.suppress(PayloadError):
            encoded = call.compensation.describe(run, codecs.check_size(exact.encode_shared(value), "it"), call.reading)
        header = {
            "type": "late",
            "id": id,
            "reference": run.start["ledger"]["reference"],
            "role": run.start["role"],
            "key": call.key,
            "name": call.name,
            "attempt": self._attempt.number,
            "origin": call.origin,
            "execution": call.execution,
            "idempotent": bool(call.idempotent),
            "has_lookup": call.unknown is not None,
            "abandoned": not self._has_failed,
            "unkeyed": call.is_unkeyed,
            "keyed": call.has_read_key,
            "rerouted": self._lease is not run.resources.lease,
            "content_type": encoded[0],
        }
        send(json.dumps(header), encoded[1])

    async def _try(self, undo: Callable[[], Any], delay: float, key: str, execution: str) -> str | None:
        """Returns the error of the compensation."""
        await asyncio.sleep(delay)
        current_attempt.set(self._attempt.for_undo(f"undo/{key}", execution))
        try:
            await self._call(undo)
        except (Exception, Aborted, asyncio.CancelledError) as error:
            return summary(error)
        return None

    async def _call(self, undo: Callable[[], Any]) -> None:
        run, lease = self.call.run, self._lease
        body = undo if lease is None else partial(lease.call, undo)
        result = await run.loop.run_in_executor(run.resources.threads, contextvars.copy_context().run, body)
        if inspect.isawaitable(result):
            await (result if lease is None else lease.wait(lambda: result))

    def _settle(self) -> None:
        self._timer.cancel()
        if not self.settled.done():
            self.settled.set_result(None)
            self._unsettled.discard(self)
        # Also after the limit, because the agent takes the warning about a late success for activity.
        self.call.run.link.note_activity()


async def _answer(id: int) -> Header:
    answer = _awaited[id] = asyncio.get_running_loop().create_future()
    try:
        await asyncio.wait([answer], timeout=_ANSWER_SECONDS)
    finally:
        del _awaited[id]
    return answer.result() if answer.done() else {}


def direct(header: Header) -> None:
    """Handles `undo`."""
    if (answer := _awaited.get(header["id"])) is not None and not answer.done():
        answer.set_result(header)


async def wait(stragglers: set[Straggler], has_crashed: bool) -> None:
    """Waits for the effects that have to be compensated, and before a restart for all that it could repeat."""
    if awaited := [it.settled for it in stragglers if has_crashed or it.call.compensation is not None]:
        await asyncio.wait(awaited)
