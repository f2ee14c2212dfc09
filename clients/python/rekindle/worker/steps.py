"""A call of `ctx.step`: its attempts, their outcomes, and the waits between them."""

from __future__ import annotations

import asyncio
import contextvars
import inspect
from collections.abc import Awaitable, Callable
from functools import partial
from json.encoder import encode_basestring_ascii as quote
from typing import TYPE_CHECKING, Any

from .. import codecs
from ..codecs import exact, failures
from ..codecs.envelope import Body, Encoded
from ..errors import OutcomeUnknown, PayloadError, StepTimeout, UsageError, summary
from ..retry import Retry
from .connection import Header
from .fingerprint import fingerprint
from .introspection import Answer
from .scope import current_instance, current_step

if TYPE_CHECKING:
    from .instance import Instance

# Not `Step.attempt`, because a thread that has timed out may still run during the next attempt.
_attempt: contextvars.ContextVar[int] = contextvars.ContextVar("rekindle_attempt")


def idempotency_key() -> str:
    """Returns a UUID that identifies the running step, to pass to an external system.

    It is the same in every attempt and after every crash, and differs between sessions, roles and steps.

    Raises:
        UsageError: No step is running.
    """
    scope = current_step.get()
    if scope is None:
        raise UsageError("`rekindle.idempotency_key()` is only available inside a function that `ctx.step` runs")
    step = scope[0]
    return str(step.instance.progress.derive_uuid(f"step/{step.key}"))


def step_attempt() -> int:
    """Returns the number of the running step's attempt, starting at 1.

    Each retry increments it. An attempt that runs again after a crash keeps its number.

    Raises:
        UsageError: No step is running.
    """
    if current_step.get() is None:
        raise UsageError("`rekindle.step_attempt()` is only available inside a function that `ctx.step` runs")
    return _attempt.get()


class Step:
    """Is driven by frames, not by the task that awaits `answer`, so that cancelling that task does not interrupt a side
    effect.
    """

    retry: Retry | None = None
    timeout: float | None = None
    idempotent = False
    unknown: Callable[..., Any] | None = None
    on_success: Callable[[int, str, Body], None] | None = None
    """Registers the compensation, given the order and the payload of the outcome."""
    compensates: int | None = None
    task: asyncio.Task[Any] | None = None

    def __init__(
        self, instance: Instance, key: str, name: str, function: Callable[..., Any], arguments: tuple[Any, ...]
    ) -> None:
        self.instance = instance
        self.key = key
        self.name = name
        self.function = function
        self.arguments = arguments
        self.keywords: dict[str, Any] = {}
        self.answer = Answer(loop=instance.loop)
        self.attempt = 0
        self.has_run = False
        """False while all attempts were replayed."""
        self._request = 0
        self._backing_off = False
        self._grace: float | None = None
        self._timers: list[asyncio.TimerHandle] = []
        self._context = contextvars.copy_context()

    def begin_attempt(self) -> None:
        """Asks the agent for the next attempt."""
        self.attempt += 1
        self._backing_off = False
        begin = "false" if self.idempotent and self.on_success is None else "true"
        key = quote(f"{self.key}/{self.attempt}")
        fields = f',"key":{key},"name":{quote(self.name)},"attempt":{self.attempt},"begin":{begin}'
        if self.compensates is not None:
            fields += f',"compensates":{self.compensates}'
        elif self.on_success is None:
            fields += f',"grace_ms":{self.instance.host.app.cancel_grace_ms}'
        # Only the copy that ran an attempt may have changed the arguments, so later attempts are not compared.
        is_compared = self.attempt == 1 and "replica" in self.instance.start
        arguments = (fingerprint(self.function, self.arguments, self.keywords),) if is_compared else ()
        self._request = self.instance.request("step", fields, arguments)
        self.instance.steps[self._request] = self

    def abandon(self) -> None:
        """Lets the current attempt finish, and makes no further one."""
        self.answer.cancel()
        if self._backing_off and self.instance.steps.pop(self._request, None) is not None:
            self.instance.timers[self._request] = self.answer

    def interrupt_after(self, grace: float) -> None:
        """Lets the current attempt run for `grace` more seconds at most, unless it has a compensation."""
        if self.on_success is None:
            self._grace = grace
            if self.is_running(self._request):
                self._set_timer(grace, self._interrupt)

    def receive(self, kind: str, header: Header, body: Body) -> None:
        """Handles a frame for the current request."""
        if kind == "run":
            self._run(bool(header.get("unknown")))
            return
        del self.instance.steps[self._request]
        if kind == "result":
            try:
                self._conclude(header, body)
            except PayloadError as error:
                self._raise(error)
        elif not self.answer.done():
            self.begin_attempt()

    def encode_result(self, value: Any) -> Encoded:
        """Encodes what an attempt returned."""
        return codecs.check_size(exact.encode(value), "it")

    def failed(self, error: Exception, retry: bool) -> None:
        """Continues after a recorded failure."""
        if not retry or self.answer.done() or self.retry is None:
            self._raise(error)
            return
        delay_ms = round(self.retry.delay(self.attempt) * 1000)
        if not delay_ms:
            self.begin_attempt()
            return
        self._backing_off = True
        self._request = self.instance.request(
            "sleep", f',"key":{quote(f"{self.key}/{self.attempt}/wait")},"ms":{delay_ms}'
        )
        self.instance.steps[self._request] = self

    def _conclude(self, header: Header, body: Body) -> None:
        """Uses only what was recorded, so that the first run and a replay behave alike."""
        content_type = header.get("content_type", "")
        if header["outcome"] == "ok":
            if self.on_success is not None:
                self.on_success(header["order"], content_type, bytes(body))
            if not self.answer.done():
                self.answer.set_result(exact.decode(content_type, body))
        elif header["outcome"] == "error":
            self.failed(*failures.decode(content_type, body))
        else:
            self._raise(self._unknown_error())

    def _raise(self, error: Exception) -> None:
        if not self.answer.done():
            self.answer.set_exception(error)

    def _unknown_error(self) -> OutcomeUnknown:
        return OutcomeUnknown(
            f"a crash interrupted step `{self.name}`, and its effect may have happened; "
            "pass `idempotent=True` to run it again, or `unknown=` to look up its result"
        )

    # Running an attempt

    def _run(self, interrupted: bool) -> None:
        function = self.function
        if interrupted and not self.idempotent:
            if self.unknown is None:
                self._complete(self._request, "unknown", ("", ()), self._unknown_error())
                return
            function = self.unknown
        if replacements := self.instance.host.replacements:
            names = (function, self.name) if function is self.function and self.compensates is None else (function,)
            if fake := next((fake for step, fake in replacements if step in names), None):
                function = partial(fake, *function.args, **function.keywords) if isinstance(function, partial) else fake
        self.has_run = True
        self.instance.running_steps.add(self)
        context = self._context.copy()
        context.run(self._launch, self._request, partial(function, *self.arguments, **self.keywords), context)

    def _launch(self, request: int, call: partial[Any], context: contextvars.Context) -> None:
        current_instance.set(None)
        current_step.set((self, request))
        _attempt.set(self.attempt)
        if self.timeout is not None:
            self._set_timer(self.timeout, self._time_out)
        if self._grace is not None:
            self._set_timer(self._grace, self._interrupt)
        # A partial of a partial is flattened, so `func` is the underlying function.
        code = getattr(call.func, "__code__", None)
        if code is not None and code.co_flags & inspect.CO_COROUTINE:
            self._start_task(request, call)
            return
        try:
            self.instance.host.threads.submit(context.copy().run, self._call_in_thread, request, call)
        except RuntimeError as error:
            self._finish(request, None, error)

    def _call_in_thread(self, request: int, call: Callable[[], Any]) -> None:
        resume = self.instance.loop.call_soon_threadsafe
        try:
            value = call()
        except BaseException as error:
            resume(self._finish, request, None, error)
            return
        if hasattr(type(value), "__await__"):
            resume(self._start_task, request, lambda: value)
        else:
            resume(self._finish, request, value, None)

    def _start_task(self, request: int, call: Callable[[], Awaitable[Any]]) -> None:
        if self.is_running(request):
            self.task = asyncio.Task(self._await(request, call), loop=self.instance.loop)
            self.task.add_done_callback(partial(self._on_task_done, request))

    async def _await(self, request: int, call: Callable[[], Awaitable[Any]]) -> None:
        try:
            value = await call()
        except GeneratorExit:
            raise
        except BaseException as error:
            self._finish(request, None, error)
        else:
            self._finish(request, value, None)

    def _on_task_done(self, request: int, task: asyncio.Future[Any]) -> None:
        # A task that is cancelled before it starts never enters `_await`.
        if task.cancelled():
            self._finish(request, None, asyncio.CancelledError())

    def _set_timer(self, delay: float, expire: Callable[[], None]) -> None:
        self._timers.append(self.instance.loop.call_later(delay, expire))

    def _time_out(self) -> None:
        self._give_up(StepTimeout(f"step `{self.name}` did not finish within {self.timeout:g} s"))

    def _interrupt(self) -> None:
        self._give_up(OutcomeUnknown(f"step `{self.name}` was interrupted because the session is stopping"))

    def _give_up(self, error: Exception) -> None:
        if self.task is not None:
            self.task.cancel()
        self._finish(self._request, None, error)

    def is_running(self, request: int) -> bool:
        """Whether the attempt with this request number is still running."""
        return request == self._request and self in self.instance.running_steps

    def _finish(self, request: int, value: Any, error: BaseException | None) -> None:
        if not self.is_running(request):
            return
        self.instance.running_steps.remove(self)
        self.task = None
        while self._timers:
            self._timers.pop().cancel()
        retry = False
        if error is None:
            try:
                self._complete(request, "ok", self.encode_result(value), None)
                return
            except PayloadError as refusal:
                error = type(refusal)(f"the result of step `{self.name}` cannot be saved: {refusal}")
        else:
            try:
                retry = self.retry is not None and self.retry.allows(error, self.attempt)
            except Exception as predicate_error:
                error = predicate_error
        self._complete(request, "error", failures.encode(error, retry), error)

    def _complete(self, request: int, outcome: str, encoded: Encoded, error: BaseException | None) -> None:
        line = "" if error is None else f',"error":{quote(summary(error))}'
        header = f'{{"type":"complete","request":{request},"outcome":"{outcome}","content_type":"{encoded[0]}"{line}}}'
        self.instance.write(header, encoded[1])
