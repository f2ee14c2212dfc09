"""Runs the model calls, tool calls and graph nodes of an AI framework as steps of the current role, so that a replay skips them."""

from __future__ import annotations

import asyncio
import contextlib
import inspect
from collections.abc import Awaitable, Callable, Iterator, Mapping
from contextvars import ContextVar
from hashlib import blake2b
from typing import Any, NamedTuple

from .. import flow, permits
from ..errors import NotExecuted, OutcomeUnknown, UsageError
from ..retry import Retry
from ..worker.replay.scope import current_run
from ..worker.scope import current_instance, role_context
from ..worker.steps import current_attempt, signatures
from ..worker.steps.holds import Hold
from ..worker.steps.misses import cause_of
from ..worker.values import previews
from . import state as states
from .failures import AttemptFailed, RecordedRetry, is_transient
from .timeline import Preview

Body = Callable[[], Awaitable[Any]]

Options = Mapping[str, Any]
"""Keyword arguments of `Context.step`."""

REPEATABLE: Options = {"idempotent": True, "retry": Retry(on=is_transient, attempts=10, initial=1, max=60)}
"""The defaults for writes that may be repeated."""

READ: Options = {**REPEATABLE, "readonly": True}
"""The defaults for model calls and other reads."""

INTERRUPTED = (
    "A crash interrupted this call, so it is unknown whether it took effect. "
    "Do not repeat it before you have checked that it did not."
)
"""The result of a tool call in doubt while its session stops, and in the journals of releases up to 0.8."""

TIMED_OUT = (
    "This call did not finish in time, so it is unknown whether it took effect. "
    "Do not repeat it before you have checked that it did not."
)
"""Likewise for one that timed out."""

_OPTIONS = ("idempotent", "retry", "timeout", "limit", "readonly", "unknown", "refusals")
_supplied: ContextVar[tuple[Any, ...]] = ContextVar("rekindle_supplied", default=())
"""Has the value of `repair --result`, which stands in for that of a lookup."""


class Effect(NamedTuple):
    """A call that pauses the session if it is in doubt. See `Hold`."""

    subject: str
    declaration: str
    covers: Callable[[BaseException], bool] = lambda error: isinstance(error, OutcomeUnknown)


class _LostReply(BaseException):
    """Carries an error past the handlers of a framework, which catch an `Exception` and show it to the model."""

    def __init__(self, error: BaseException) -> None:
        self.error = error


def stop_if_lost(error: BaseException) -> None:
    """Ends the running step with a tool's error, if the tool may have acted."""
    if isinstance(error, Exception) and cause_of(error) == "unsure":
        raise _LostReply(error)


def check_options(options: object, owner: str, has_lookup: bool = True) -> Options:
    """Returns the step options that a user gave to `owner`.

    Raises:
        UsageError: They are not a mapping of supported options.
    """
    if options is None:
        return {}
    if not isinstance(options, Mapping):
        raise UsageError(f'the step options of {owner} must be a dict, such as {{"idempotent": True}}, not {options!r}')
    if "hedge" in options:
        raise UsageError(f"{owner} cannot have the step option `hedge`: two attempts would share the framework's state; use `timeout`")
    if unknown := [name for name in options if name not in _OPTIONS]:
        raise UsageError(f"{owner} has the unknown step option {unknown[0]!r}; the options are {', '.join(_OPTIONS)}")
    if not isinstance(options.get("retry"), Retry | int | None):
        raise UsageError(f"{owner}: `retry` must be a `rekindle.Retry(...)` or a number, but is {options['retry']!r}")
    permits.named(options.get("limit"))
    if "refusals" in options:
        flow.check_refusals(options["refusals"])
    if options.get("unknown") is not None:
        if not has_lookup or options.get("idempotent") or options.get("readonly"):
            raise UsageError(f"{owner} runs again after a crash, so it cannot have the step option `unknown`")
        if not callable(options["unknown"]):
            raise UsageError(f"{owner}: `unknown` must be a function, but is {options['unknown']!r}")
        return {**options, "idempotent": False}
    return {"idempotent": True, **options} if options.get("readonly") else dict(options)


@contextlib.contextmanager
def waiting() -> Iterator[None]:
    """Lets the session be evicted while the block waits, although the framework's tasks wait on its own queues."""
    run = current_run.get()
    assert run is not None
    run.tasks.framework_waits += 1
    try:
        yield
    finally:
        run.tasks.framework_waits -= 1


async def stream(text: str) -> None:
    """Emits text from the running step. Readers get a retraction if the attempt does not finish."""
    instance = current_instance.get()
    if text and current_attempt.get() is not None and instance is not None and (ctx := instance.context) is not None:
        await ctx.stream(text)


def digest(*values: Any) -> str:
    """Identifies a request. After a rollback, a step gets its recorded outcome only for the same arguments."""
    from pydantic_core import to_json

    try:
        encoded = to_json(values, fallback=lambda value: type(value).__name__, bytes_mode="base64")
    except ValueError:
        encoded = repr(values).encode(errors="backslashreplace")
    return blake2b(encoded, digest_size=8).hexdigest()


def warn(text: str) -> None:
    """Adds a warning to the session's log, from the role or a step. The text before a colon identifies it."""
    if (instance := current_instance.get()) is not None:
        instance.run.loop.call_soon_threadsafe(instance.run.link.warn_once, text)


async def look_up(options: Options, /, *args: Any, **kwargs: Any) -> Any:
    """Calls the user's `unknown` function."""
    if supplied := _supplied.get():
        return supplied[0]
    result = await asyncio.to_thread(options["unknown"], *args, **kwargs)
    return await result if inspect.isawaitable(result) else result


class Recorder:
    """Records what a call leaves in a framework's objects besides its result. This one records nothing."""

    def take(self) -> Any:
        """Returns the notes of the attempt that is ending, or None."""

    def restore(self, notes: Any, is_replayed: bool) -> None:
        """Receives the recorded notes of each attempt, in order."""


async def run(
    name: str,
    body: Body,
    options: Options,
    argument: Any = None,
    state: object = None,
    *,
    recorder: Recorder | None = None,
    lookup: Body | None = None,
    preview: Preview | None = None,
    effect: Effect | None = None,
) -> Any:
    """Runs `body` as a step, and returns its recorded result.

    Args:
        name: Includes the id of a tool call, so that parallel calls cannot get each other's results.
        body: Makes the call.
        options: For `Context.step`.
        argument: Identifies the call after a rollback, and is its default preview. It must not hold credentials.
        state: An object whose changes by `body` a replay repeats.
        recorder: Records the other effects of `body`.
        lookup: Calls the option `unknown`, and returns what `body` would have.
        preview: Describes the call in the timeline.
        effect: Describes the call in a pause. It needs `lookup`.
    """
    run, ctx = current_run.get(), role_context()
    assert run is not None and ctx is not None
    described = preview or Preview()
    limits = permits.with_argument(permits.named(options.get("limit")), lambda: described.request(argument))
    if undeclared := [it.name for it in limits if it.name not in run.resources.settings.get("limits", {})]:
        raise UsageError(f"step `{name}` has the limit {undeclared[0]!r}, which no `app.limit` declares")
    policy = options.get("retry") or None
    if isinstance(policy, int):
        policy = Retry(attempts=policy)
    retry = RecordedRetry(policy) if policy else None
    call = _Call(body, lookup, retry, state, recorder or Recorder())
    call.describe(described, argument)
    keywords = {**options, "retry": retry, "unknown": call.look_up if lookup and options.get("unknown") else None}
    keywords[flow.REFUSALS] = flow.check_refusals(keywords.pop("refusals", ()))
    if keywords.pop("limit", None):
        keywords["limit"] = limits
    # The arguments are prompts, or follow from recorded replies.
    keywords[flow.VARIES] = signatures.ALL
    if effect is not None:
        keywords[flow.HOLD] = Hold(effect.subject, effect.declaration, call.supply, lambda error: call.has_lost_reply or effect.covers(error))
    # A model with tools of its own may have effects, which `"idempotent": False` declares.
    if (readonly := keywords.pop("readonly", False)) and options.get("idempotent"):
        keywords[flow.READONLY] = readonly
    try:
        with waiting():
            result = await ctx.step(name, call.attempt, argument, **keywords)
    except AttemptFailed as failure:
        call.restore(failure)
        error = failure.original()
    except Exception:
        call.restore()
        raise
    else:
        record = result if isinstance(result, WithChanges | WithNotes) else WithChanges(result, [])
        call.restore(record)
        return record.result
    raise error


class WithChanges(NamedTuple):
    """The recorded result of a call that changed its `state`."""

    result: Any
    changes: Any


class WithNotes(NamedTuple):
    """The recorded result of a call whose `Recorder` took notes."""

    result: Any
    changes: Any
    notes: Any


def _shown(describe: Callable[[Any], str], value: Any) -> str:
    """A message of an unexpected shape must not fail a call."""
    try:
        return describe(value)
    except Exception as error:
        return f"<no preview: {type(error).__name__}>"


class _Call(previews.Described):
    """As an object of this package, it keeps the engine from searching the framework's objects for changes."""

    def __init__(
        self, body: Body, lookup: Body | None, retry: RecordedRetry | None, state: object, recorder: Recorder
    ) -> None:
        self._body = body
        self._lookup = lookup
        self._retry = retry
        self._state = states.Tracker(state)
        self._recorder = recorder
        self.has_run = False
        """The next record is that of an attempt in this process."""
        self.has_lost_reply = False
        """`stop_if_lost` has ended the last attempt."""

    def describe(self, preview: Preview, argument: Any) -> None:
        self._preview, self._start_preview = preview, _shown(preview.start, argument)

    def restore(self, *last: AttemptFailed | WithChanges | WithNotes) -> None:
        """Takes in the records of the retried attempts, and then that of the last one."""
        retried = self._retry.retried if self._retry else []
        records = [*retried, *last]
        retried.clear()
        for record in records:
            is_replayed, self.has_run = not self.has_run, False
            if is_replayed:
                self._state.repeat(record.changes)
            if (notes := getattr(record, "notes", None)) is not None:
                self._recorder.restore(notes, is_replayed)

    async def attempt(self, _argument: Any) -> Any:
        return await self._record(self._body)

    async def look_up(self, _argument: Any) -> Any:
        assert self._lookup is not None
        return await self._record(self._lookup)

    async def supply(self, value: Any, argument: Any) -> Any:
        _supplied.set((value,))
        return await self.look_up(argument)

    async def _run(self, body: Body) -> Any:
        self.has_lost_reply = False
        try:
            return await body()
        except _LostReply as lost:
            self.has_lost_reply = True
            error = lost.error
        raise error

    async def _record(self, body: Body) -> Any:
        attempt = current_attempt.get()
        assert attempt is not None
        self.restore()
        self.has_run = True
        self._state.begin()
        try:
            result = await self._run(body)
        except Exception as error:
            if body is self._lookup and isinstance(error, NotExecuted):
                raise
            failure = AttemptFailed.of(error, self._retry is not None and self._retry.allows(error, attempt.number))
            failure.changes, failure.notes = self._state.take(), self._recorder.take()
            self._failure = failure, failure.reportable(error)
        else:
            self._end_preview = _shown(self._preview.end, result)
            changes, notes = self._state.take(), self._recorder.take()
            if notes is not None:
                return WithNotes(result, changes, notes)
            return WithChanges(result, changes) if changes else result
        # Outside the handler, so that the recorded traceback does not include the unmasked exception.
        raise failure
