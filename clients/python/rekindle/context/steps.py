"""Implements `ctx.step`, which runs a side effect and records its outcome, and `send_signal`, `cancel_child` and `cleanup`."""

from __future__ import annotations

import asyncio
import contextlib
import inspect
import json
import sys
from collections.abc import Awaitable, Callable
from typing import Any, TypeVar, overload

from .. import codecs, flow
from ..durations import Duration, seconds
from ..errors import UsageError, printable
from ..retry import Retry
from ..roles import Reading
from ..worker.replay import places, timeouts
from ..worker.steps import hedging
from ..worker.steps.call import Call
from ..worker.steps.compensations import Compensation, check_reading, needed_keywords
from ..worker.steps.step import Step
from .base import Base

T = TypeVar("T")


class Steps(Base):
    """The part of `Context` that runs steps."""

    __slots__ = ()

    @overload
    async def step(
        self,
        key: str,
        fn: Callable[..., Awaitable[T]],
        /,
        *args: Any,
        retry: Retry | int | None = None,
        timeout: Duration | None = None,
        idempotent: bool = False,
        unknown: Callable[..., Any] | None = None,
        compensate: Callable[..., Any] | None = None,
        compensate_with: Reading | None = None,
        **kwargs: Any,
    ) -> T: ...
    @overload
    async def step(
        self,
        key: str,
        fn: Callable[..., T],
        /,
        *args: Any,
        retry: Retry | int | None = None,
        timeout: Duration | None = None,
        idempotent: bool = False,
        unknown: Callable[..., Any] | None = None,
        compensate: Callable[..., Any] | None = None,
        compensate_with: Reading | None = None,
        **kwargs: Any,
    ) -> T: ...
    async def step(
        self,
        key: str,
        fn: Callable[..., Any],
        /,
        *args: Any,
        retry: Retry | int | None = None,
        timeout: Duration | None = None,
        idempotent: bool = False,
        unknown: Callable[..., Any] | None = None,
        compensate: Callable[..., Any] | None = None,
        compensate_with: Reading | None = None,
        **kwargs: Any,
    ) -> Any:
        """Runs `fn(*args, **kwargs)` and records its result or exception. A replay returns the record instead.

        If the awaiting task is cancelled, the call raises at once and is not retried, but its current attempt may still
        succeed. The role's next effect waits for that attempt, for at most the app's `cancel_grace`. An
        equal call gets its result. Otherwise it is compensated, or listed in `orphaned_steps` as "unreceived".

        If a lookup raises anything but `rekindle.NotExecuted`, a retry calls it again, and the step finally raises
        `OutcomeUnknown`. The retry after a timeout or a lost reply also calls it first. To pass `fn` an argument named
        like one of the options, use `functools.partial(fn, timeout=5)`.

        Args:
            key: Names the step. It may be used repeatedly.
            fn: A coroutine function, or a function, which runs in a thread.
            retry: A policy, or a number of attempts. Default: one attempt.
            timeout: Fails an attempt with `StepTimeout`. A coroutine is cancelled. A thread cannot be, so a retry
                waits for it, and a success that comes after the last attempt is compensated.
            idempotent: If a crash interrupts the step, run it again.
            unknown: If a crash interrupts the step, call this with the same arguments and use its result. It raises
                `NotExecuted` to have the step run. After any other exception the outcome stays unknown.
            compensate: Undoes the step if the session is cancelled, times out or fails. It receives the step's result,
                followed by `args` and `kwargs` if it requires them, and must be idempotent.
            compensate_with: "recorded" gives the compensation its arguments and captured variables as they were when
                the step ended, and "live" as they are when it runs. Default: that of the app. Without either, the
                arguments are the recorded ones, and the session pauses if a captured value has changed.
            kwargs: For `fn`, except these options. `limit`, if it is a string, a `rekindle.Permit`, or a list of up to four
                of them, names limits of `app.limit`. Each attempt waits for all of them. An empty list is refused.
                `limit="name", limit_key=key` is short for `limit=Permit("name", key=key)`.
                `heartbeat_timeout` is like `timeout`, but counts from the last
                `rekindle.heartbeat()`.
                `hedge=True`, and `refusals` with exception classes, are as for `rekindle.step`.

        Raises:
            OutcomeUnknown: A crash interrupted the step, which is not `idempotent`, and no lookup has answered.
            StepError: `fn` raised an exception that cannot be recorded as it is.
            PayloadError: The result cannot be saved.
            UsageError: `compensate` does not accept those arguments, or the step cannot be hedged. The step has not run.
        """
        run = self._enter("step")
        if not callable(fn):
            raise UsageError(f'step {key!r} needs a function, not {fn!r}: write `ctx.step("name", function, argument)`')
        if not (unknown is None or callable(unknown)) or not (compensate is None or callable(compensate)):
            raise UsageError(f"step {key!r}: `unknown` and `compensate` must be functions")
        if not (retry is None or isinstance(retry, Retry | int | float)):
            raise UsageError(f"step {key!r}: `retry` must be a `rekindle.Retry(...)` or a number, but is {retry!r}")
        name = str(key)[:200]
        if not name.isascii():
            name = printable(name)
        limit_field, readonly, is_untracked, hedge = "", False, False, False
        post = silence = hold = refusals = None
        is_declared, varies = flow.DECORATED in kwargs, kwargs.pop(flow.VARIES, ())
        if len(kwargs) == 1 and is_declared and not kwargs[flow.DECORATED]:
            kwargs.clear()
        elif kwargs:
            readonly, is_untracked = kwargs.pop(flow.READONLY, False), kwargs.pop(flow.UNTRACKED, False)
            post, hold, refusals = kwargs.pop(flow.POST, None), kwargs.pop(flow.HOLD, None), flow.take_refusals(kwargs)
            limit_field, silence, hedge = flow.take_options(run.resources.settings.get("limits", {}), name, fn, args, kwargs)
        reading = None if compensate_with is None else check_reading(name, compensate, compensate_with)
        undo_keywords = {} if compensate is None else needed_keywords(name, compensate, args, kwargs)
        call = Call(run, run.progress.key(f"step/{key}"), name, fn, args)
        call.keywords, call.idempotent, call.unknown = kwargs, idempotent, unknown
        call.limit_field, call.is_untracked = limit_field, is_untracked
        call.counts_for_limits = True
        call.is_declared, call.varies = is_declared, varies
        if readonly:
            call.readonly = call.idempotent = True
            call.is_optional = kwargs.pop(flow.OPTIONAL, False)
            run.progress.may_repeat_call = not run.role.is_deterministic
        elif run.checkpoint.precedes_effects:
            run.note_effect(name)
        if (caller := places.calling_frame()) is None:
            call.place = places.definition(fn) or f"role `{self.role}`"
        else:
            call.place = places.name(caller.f_code.co_filename, caller.f_lineno)
        if retry:
            call.retry = retry if isinstance(retry, Retry) else Retry() if retry is True else Retry(attempts=retry)
        if timeout is not None:
            call.timeout = seconds(timeout)
        if post is not None or silence is not None:
            call.post, call.heartbeat_timeout = post, None if silence is None else seconds(silence)
        if compensate is not None:
            call.compensation = Compensation(call.key, name, compensate, args, 0, "", b"", undo_keywords, fn)
            call.reading = reading
        if hold is not None:
            call.hold = hold
        if refusals:
            call.refusals = refusals
        if hedge:
            hedging.check(call)
            call.hedge = True
        if run.tasks.has_set_timer:
            timeouts.enlist(run)
        if not readonly and run.tasks.running:
            run.tasks.note_effect()
        if run.tasks.has_new_cancellation:
            self._steps.abandon_cancelled(run)
        abandoned = self._steps.abandoned
        if abandoned.steps and (step := abandoned.claim(call)) is not None:
            step.rejoin()
        else:
            if abandoned.steps and not readonly:
                abandoned.interrupt()
            step = Step(self._steps, call, caller)
        answer = step.call.answer
        try:
            result = await answer
        except asyncio.CancelledError:
            run.tasks.note_cancelled_call()
            if step.call.answer is answer:
                step.lose_caller()
            raise
        if run.tasks.running and not readonly:
            run.tasks.note_result(step.requested_key, step.lose_caller, compensate is not None)
        return result

    async def send_signal(self, session: str, name: str, payload: Any = None, *, role: str | None = None) -> None:
        """Like `handle.send`, but exactly once. It is the irreversible step "signal NAME", and waits while the buffer is full.

        Raises:
            UnknownSession: The session has finished, or is neither a child nor within the reach of this one's tokens.
            InvalidRequest: It cannot receive this signal.
        """
        encoded = codecs.join(codecs.check_size(codecs.encode(payload), "a signal", codecs.LOGGED_BYTES))
        address = {"session": session, "name": name, "role": role or "", "content_type": encoded[0]}
        await self._post("send_signal", f"signal {name}" + (f" to {role}" if role else ""), address, bytes(encoded[1]), payload)

    async def cancel_child(self, id: str) -> None:
        """Cancels a child, unless it has finished, and does not wait for it. Any other session raises `InvalidRequest`."""
        await self._post("cancel_child", "cancel child", {"session": id}, b"")

    async def _post(self, call: str, step: str, address: dict[str, str], body: bytes, *payload: Any) -> None:
        run = self._enter(call)
        if not all(isinstance(it, str) and len(it) < 1 << 14 and it == printable(it) for it in address.values()):
            raise UsageError(f"`ctx.{call}` takes short strings as the id and the names, but got {address!r:.300}")
        options: dict[str, Any] = {flow.DECORATED: ()}
        if run.resources.mocks is None or not run.resources.mocks.has(step):
            # The cluster decides which refusals are retried, and how often.
            options |= {flow.POST: (f',"post":{json.dumps(address)}', body), "retry": Retry()}
        await self.step(step, _post, address["session"], *payload, idempotent=True, **options)

    async def cleanup(self, work: Awaitable[T] | Callable[[], Awaitable[T]]) -> T:
        """Awaits `work` to its end, with all its retries, even if the session stops or this task is cancelled meanwhile.

        A cancellation is raised afterwards. Use it in `finally` blocks, for work that must not be cut short.

        Args:
            work: A coroutine such as `unlock(door)`, or an async function without parameters.
        """
        self._enter("cleanup")
        task = asyncio.ensure_future(work if inspect.isawaitable(work) else work())
        cancellation = None
        # anyio cancels a task again in every iteration of the loop, unless a scope of its own shields it.
        anyio = sys.modules.get("anyio")
        with contextlib.nullcontext() if anyio is None else anyio.CancelScope(shield=True):
            while not task.done():
                try:
                    await asyncio.shield(task)
                except asyncio.CancelledError as error:
                    if self._run.link.is_closed:
                        raise
                    cancellation = error
        result: T = task.result()
        if cancellation is not None:
            raise cancellation
        return result


def _post(session: str, payload: Any = None) -> None:
    """Never runs. It names the arguments of a step that the cluster performs."""
