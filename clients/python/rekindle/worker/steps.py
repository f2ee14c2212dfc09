"""A call of `ctx.step`: its attempts, their outcomes, and the waits between them."""

from __future__ import annotations

import asyncio
import contextvars
import inspect
from collections.abc import Awaitable, Callable
from functools import partial
from hashlib import blake2b
from json.encoder import encode_basestring_ascii as quote
from typing import TYPE_CHECKING, Any

from .. import codecs
from ..codecs import exact, failures
from ..codecs.envelope import Body, Encoded
from ..errors import NotExecuted, OutcomeUnknown, PayloadError, StepTimeout, UsageError, summary, terminal_error
from ..retry import Retry
from . import mutations, previews, undo
from .connection import Header
from .fingerprint import captured, fingerprint
from .introspection import Answer
from .scope import current_instance, current_step
from .stragglers import Straggler

if TYPE_CHECKING:
    from opentelemetry.trace import Span

    from .instance import Instance

# The code of an attempt that has timed out is waited for so many seconds, or so many times its timeout if that is more.
_OVERDUE_SECONDS = 30
_OVERDUE_TIMEOUTS = 10

# Not `Step.attempt`, because a thread that has timed out may still run during the next attempt.
_attempt: contextvars.ContextVar[int] = contextvars.ContextVar("rekindle_attempt")


def idempotency_key() -> str:
    """Returns a UUID that identifies the running step, to pass to an external system.

    It is the same in every attempt and after every crash, and differs between sessions, roles and steps. A step that
    runs again after a rollback has a new one.

    Raises:
        UsageError: No step is running.
    """
    scope = current_step.get()
    if scope is None:
        raise UsageError("`rekindle.idempotency_key()` is only available inside a function that `ctx.step` runs")
    step = scope[0]
    return str(step.instance.progress.derive_uuid(f"step/{step.key}{step.execution and '@'}{step.execution}"))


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
    undo: Callable[[Any], Callable[[], Any]] | None = None
    """Binds the compensation to a result that came too late to be recorded."""
    describe_undo: Callable[[Encoded], Encoded] | None = None
    """Adds the compensation to an outcome, if the runtime may hide the step from later replays."""
    place: str | None = None
    """The line of the app that calls the step. None for a step of the runtime."""
    compensates: int | None = None
    execution = ""
    """Tells this call from one with the same key that a rollback has displaced."""
    _call_info = ""
    limit_field = ""
    """The part of the `step` frame that names its limit."""
    task: asyncio.Task[Any] | None = None
    _span: Span | None = None
    _unconfirmed: tuple[Any, ...] = ()
    """Holds the value of a success until the agent has confirmed it."""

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
        self._in_doubt = False
        """An earlier attempt may have taken effect, and no lookup has answered since."""
        self._looks_up = False
        self._deadline: float | None = None
        self._is_overdue = False
        """The attempt has timed out, and stays open until its code has ended."""
        self._stragglers: dict[int, Straggler] = {}
        self._watch: mutations.Watch | mutations.SmallWatch | None = None
        self._is_shared = False
        self._ran_request = 0

    def begin_attempt(self) -> None:
        """Asks the agent for the next attempt."""
        self.attempt += 1
        self._backing_off = False
        begin = "false" if self.idempotent and self.on_success is None else "true"
        key = quote(f"{self.key}/{self.attempt}")
        fields = f',"key":{key},"name":{quote(self.name)},"attempt":{self.attempt},"begin":{begin}'
        fields += self.limit_field
        if self.timeout is not None:
            fields += f',"timeout_ms":{min(max(1, round(self.timeout * 1000)), 1 << 50)}'
        if self.compensates is not None:
            fields += f',"compensates":{self.compensates}'
        elif self.on_success is None:
            fields += f',"grace_ms":{self.instance.app.cancel_grace_ms}'
        start = self.instance.start
        if self.attempt == 1 and "undo" in start and (begin == "true" or "exposed" in start):
            self._call_info = self._describe_call()
        fields += self._call_info
        if self.attempt == 1 and self.instance.host.app.settings.get("record_arguments", True):
            fields += f',"preview":{quote(previews.arguments(self.function, self.arguments, self.keywords))}'
        # Only the copy that ran an attempt may have changed the arguments, so later attempts are not compared.
        is_compared = self.attempt == 1 and "replica" in self.instance.start
        arguments = (fingerprint(self.function, self.arguments, self.keywords),) if is_compared else ()
        self._request = self.instance.request("step", fields, arguments)
        self.instance.steps[self._request] = self

    def _describe_call(self) -> str:
        """Returns the fields by which the agent recognises the call after a rollback."""
        text = fingerprint(self.function, (*self.arguments, *captured(self.function)), self.keywords)
        digest = blake2b(text, digest_size=12).hexdigest()
        idempotent, compensable = str(self.idempotent).lower(), str(self.on_success is not None).lower()
        return f',"call":{{"digest":"{digest}","idempotent":{idempotent},"compensable":{compensable}}}'

    def abandon(self) -> None:
        """Lets the current attempt finish, and makes no further one."""
        self.answer.cancel()
        if self._backing_off and self.instance.steps.pop(self._request, None) is not None:
            self.instance.timers[self._request] = self.answer

    def outlive_round(self) -> None:
        """The runtime has ended the role's round. An attempt with a compensation runs on, and is undone if it succeeds."""
        if self.undo is None:
            return
        if self._unconfirmed:
            # The outcome may have crossed `abort`, and then no later instance adopts it.
            Straggler(self, self._overdue_limit(), has_failed=False).end(self._unconfirmed[0], None)
        if self not in self.instance.running_steps:
            return
        self.instance.running_steps.discard(self)
        straggler = self._stragglers[self._request] = Straggler(self, self._overdue_limit(), has_failed=False)
        if (task := self.task) is not None:
            straggler.settled.add_done_callback(lambda _: task.cancel())
        self._stop_timers()

    def interrupt_after(self, grace: float) -> None:
        """Lets the current attempt run for `grace` more seconds at most, unless it has a compensation."""
        if self.on_success is None:
            self._grace = grace
            if self.is_running(self._request):
                self._set_timer(grace, self._interrupt)

    def receive(self, kind: str, header: Header, body: Body) -> None:
        """Handles a frame for the current request."""
        if kind == "run":
            self.execution = header.get("execution", "")
            self._run(bool(header.get("unknown")), bool(header.get("timed_out")))
            return
        del self.instance.steps[self._request]
        if kind == "result":
            try:
                self._conclude(header, body)
            except PayloadError as error:
                self._raise(error)
            except mutations.Unrepeatable as error:
                self.instance.diverge(
                    f"{self.place}: step `{self.name}` changed an object that it was given, and the replay cannot "
                    f"repeat that: {error}; return the new value from the step instead"
                )
        elif not self.answer.done():
            self.begin_attempt()

    def for_undo(self, has_failed: bool) -> Step:
        """Returns the identity under which the compensation of a late success runs.

        A step that has failed may run again and need another compensation. Any other may be recorded after all, and
        then its ordinary compensation repeats this one.
        """
        key = f"undo/{self.key}/late" if has_failed else f"undo/{self.key}"
        step = Step(self.instance, key, f"compensate {self.name}", self.function, ())
        step.execution = self.execution
        return step

    def encode_result(self, value: Any) -> Encoded:
        """Encodes what an attempt returned."""
        return codecs.check_size(exact.encode(value), "it")

    def failed(self, error: Exception, retry: bool) -> None:
        """Continues after a recorded failure."""
        if not retry or self.answer.done() or self.retry is None:
            self._raise(error)
            return
        delay_ms = round(self.retry.delay_after(error, self.attempt) * 1000)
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
        content_type, body, _ = undo.detach(header.get("content_type", ""), body)
        if content_type == mutations.CONTENT_TYPE:
            content_type, body, changes, is_shared = mutations.unwrap(body)
            if self._ran_request != self._request:
                mutations.repeat(self._roots(), changes, is_shared, self.instance.repeated_changes)
        self._in_doubt = header["outcome"] == "unknown"
        if header["outcome"] == "ok":
            if self.on_success is not None:
                self.on_success(header["order"], content_type, bytes(body))
            if not self.answer.done():
                self.answer.set_result(exact.decode(content_type, body))
        elif content_type:
            self.failed(*failures.decode(content_type, body))
        else:
            self._raise(self._unknown_error())

    def _raise(self, error: Exception) -> None:
        if not self.answer.done():
            self.answer.set_exception(error)

    def _roots(self) -> tuple[Any, ...]:
        return (self.function, self.unknown, *self.arguments, *self.keywords.values())

    def _unknown_error(self) -> OutcomeUnknown:
        return OutcomeUnknown(
            f"a crash interrupted step `{self.name}`, and its effect may have happened; "
            "pass `idempotent=True` to run it again, or `unknown=` to look up its result"
        )

    # Running an attempt

    def _run(self, interrupted: bool, timed_out: bool) -> None:
        """With `timed_out`, the attempt blocked the event loop of an earlier process beyond its timeout."""
        if self.instance.span is not None:
            self._span = self.instance.span.start_attempt(self.name, self.attempt, self._context)
        self._in_doubt = (self._in_doubt or interrupted) and not self.idempotent
        if self._in_doubt and self.unknown is None and not timed_out:
            self._complete(self._request, "unknown", ("", ()), self._unknown_error())
            return
        self.has_run, self._ran_request = True, self._request
        self.instance.running_steps.add(self)
        self._looks_up = self._in_doubt and not timed_out
        if timed_out:
            self._fail(self._timeout_error(), is_cut_short=True)
            return
        instance, function = self.instance, self.unknown if self._looks_up and self.unknown else self.function
        roots = self._roots()
        if self.place is not None and mutations.may_change(function, roots[2:]):
            process_state = mutations.process_state(instance.role_function, function, instance.loaded)
            self._watch, self._is_shared = mutations.watch(roots, process_state), instance.has_tasks()
        self._call(function)

    def _call(self, function: Callable[..., Any]) -> None:
        if replacements := self.instance.host.replacements:
            names = (function, self.name) if function is self.function and self.compensates is None else (function,)
            if fake := next((fake for step, fake in replacements if step in names), None):
                function = partial(fake, *function.args, **function.keywords) if isinstance(function, partial) else fake
        context = self._context.copy()
        context.run(self._launch, self._request, partial(function, *self.arguments, **self.keywords), context)

    def _launch(self, request: int, call: partial[Any], context: contextvars.Context) -> None:
        current_instance.set(None)
        current_step.set((self, request))
        _attempt.set(self.attempt)
        if self.instance.span is not None and self._span is not None:
            self.instance.span.enter_attempt(self._span)
        if self.timeout is not None:
            self._deadline = self.instance.loop.time() + self.timeout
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
        if self.is_running(request) and not self._is_overdue:
            on_done = partial(self._on_task_done, request)
            self.task = asyncio.Task(self._await(request, call, on_done), loop=self.instance.loop)
            self.task.add_done_callback(on_done)
        else:
            self._finish(request, None, asyncio.CancelledError())

    async def _await(self, request: int, call: Callable[[], Awaitable[Any]], on_done: Callable[[Any], None]) -> None:
        # From here on a cancellation is caught below, and the callback would only cost an iteration of the loop.
        if (task := asyncio.current_task(self.instance.loop)) is not None:
            task.remove_done_callback(on_done)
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

    def _timeout_error(self) -> StepTimeout:
        return StepTimeout(f"step `{self.name}` did not finish within {self.timeout or 0:g} s")

    def _may_overlap(self) -> bool:
        return self._looks_up or (self.idempotent and self.undo is None)

    def _overdue_limit(self) -> float:
        if self._may_overlap():
            return self.instance.app.cancel_grace_ms / 1000
        return max(_OVERDUE_SECONDS, _OVERDUE_TIMEOUTS * (self.timeout or 0))

    def _time_out(self) -> None:
        error = self._timeout_error()
        is_retried = not self.answer.done() and self._decide(error)[1]
        if self.task is None and not self._looks_up:
            following = "the next attempt waits for it" if is_retried else "it may yet take effect"
            self.instance.warn(f"{error}, but its thread still runs; {following}")
        if self._looks_up or not is_retried:
            self._give_up(error)
            return
        self._is_overdue = True
        if self.task is not None:
            self.task.cancel()
        self._set_timer(self._overdue_limit(), lambda: self._give_up(error, may_retry=self._may_overlap()))

    def _interrupt(self) -> None:
        self._give_up(OutcomeUnknown(f"step `{self.name}` was interrupted because the session is stopping"))

    def _give_up(self, error: Exception, may_retry: bool = True) -> None:
        """Ends the attempt, although its code has not ended."""
        if self.task is not None and not self._is_overdue:
            self.task.cancel()
        if not self._looks_up:
            self._stragglers[self._request] = Straggler(self, self._overdue_limit(), has_failed=True)
        self._fail(error, is_cut_short=True, may_retry=may_retry)

    def is_running(self, request: int) -> bool:
        """Whether the attempt with this request number is still running."""
        return request == self._request and self in self.instance.running_steps

    def _finish(self, request: int, value: Any, error: BaseException | None) -> None:
        """Takes what the code of an attempt returned or raised."""
        if self._deadline is not None and self.is_running(request) and self._has_blocked_past_deadline():
            self.instance.warn(f"{self._timeout_error()}, but could not be cancelled: the event loop was blocked")
            self.task, self._deadline = None, None
            if not self._looks_up and (self.answer.done() or not self._decide(self._timeout_error())[1]):
                self._give_up(self._timeout_error())
            self._is_overdue = self.is_running(request) and not self._looks_up
        if not self.is_running(request):
            if (straggler := self._stragglers.pop(request, None)) is not None:
                straggler.end(value, error)
        elif error is None:
            self._succeed(value)
        elif self._looks_up and isinstance(error, NotExecuted) and not self.instance.aborted:
            self._stop_timers()
            self._looks_up = self._in_doubt = False
            self._call(self.function)
        else:
            self._fail(self._timeout_error() if self._is_overdue else error, is_cut_short=self._is_overdue)

    def _has_blocked_past_deadline(self) -> bool:
        is_late = self._deadline is not None and self.instance.loop.time() > self._deadline
        return is_late and self.task is not None and not self._is_overdue

    def _succeed(self, value: Any) -> None:
        if self._is_overdue:
            self.instance.warn(f"step `{self.name}` still succeeded after its timeout, so it is not attempted again")
        try:
            encoded = self.encode_result(value)
        except PayloadError as refusal:
            error = type(refusal)(f"the result of step `{self.name}` cannot be saved: {refusal}")
            outcome = "unknown" if self._looks_up else "error"
            self._complete(self._request, outcome, failures.encode(error, False), error)
        else:
            self._unconfirmed = (value,)
            self._complete(self._request, "ok", encoded, None, value)

    def _fail(self, error: BaseException, is_cut_short: bool, may_retry: bool = True) -> None:
        """`is_cut_short` means that the function did not get to report whether it took effect."""
        error, retry = self._decide(error)
        is_unknown = self.unknown is not None and not self.idempotent and (self._looks_up or is_cut_short)
        if self._looks_up and terminal_error(error) is None:
            cause = error
            error = OutcomeUnknown(
                f"step `{self.name}` may have taken effect, and its lookup failed with {summary(cause)}; "
                "a lookup raises `rekindle.NotExecuted` if the effect did not happen"
            )
            error.__cause__ = cause
        self._complete(
            self._request, "unknown" if is_unknown else "error", failures.encode(error, retry and may_retry), error
        )

    def _decide(self, error: BaseException) -> tuple[BaseException, bool]:
        """Returns the error to record, and whether the policy allows another attempt."""
        try:
            return error, self.retry is not None and self.retry.allows(error, self.attempt)
        except Exception as predicate_error:
            return predicate_error, False

    def _stop_timers(self) -> None:
        self.task, self._deadline, self._is_overdue = None, None, False
        while self._timers:
            self._timers.pop().cancel()

    def _complete(
        self, request: int, outcome: str, encoded: Encoded, error: BaseException | None, value: Any = None
    ) -> None:
        if self.instance.span is not None and self._span is not None:
            self.instance.span.end_attempt(self._span, outcome, error)
        self.instance.running_steps.discard(self)
        self._stop_timers()
        watch, self._watch = self._watch, None
        is_shared = self._is_shared or self.instance.has_tasks() or self.answer.done()
        if watch is not None and (changes := watch.changes(is_shared)):
            self.instance.warn_once(
                f"{self.place}: an object that step `{self.name}` was given changed while the step ran; a replay "
                "skips the step, and stops if it cannot repeat the change; return the new value from the step instead"
            )
            encoded = mutations.wrap(encoded, changes, is_shared)
        if outcome == "ok" and self.describe_undo is not None:
            try:
                encoded = self.describe_undo(encoded)
            except PayloadError as refusal:
                if self.instance.start["undo"] != "try":
                    self.instance.warn_once(
                        f"{self.place}: step `{self.name}` cannot be compensated after a rollback or a branch of the "
                        f"runtime, because its compensation cannot be saved: {refusal}"
                    )
        line = "" if error is None else f',"error":{quote(summary(error))}'
        if error is None and encoded[0] not in ("", codecs.JSON):
            line = f',"preview":{quote(previews.value(value))}'
        header = f'{{"type":"complete","request":{request},"outcome":"{outcome}","content_type":"{encoded[0]}"{line}}}'
        self.instance.write(header, encoded[1])
