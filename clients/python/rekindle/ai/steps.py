"""Runs the model calls, tool calls and nodes of a framework as steps of the current role."""

from __future__ import annotations

import contextlib
from collections.abc import Awaitable, Callable, Iterator, Mapping
from hashlib import blake2b
from typing import Any, NamedTuple

from .. import flow
from ..errors import UsageError
from ..retry import Retry
from ..worker.replay.scope import current_run
from ..worker.scope import current_instance, role_context
from ..worker.steps import current_attempt, step_attempt
from . import state as states
from .failures import AttemptFailed, RecordedRetry, is_transient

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
"""The result of a tool call whose outcome is unknown."""

TIMED_OUT = (
    "This call did not finish in time, so it is unknown whether it took effect. "
    "Do not repeat it before you have checked that it did not."
)
"""The result of a tool call that timed out and is not idempotent."""

_OPTIONS = ("idempotent", "retry", "timeout", "limit", "readonly")


def check_options(options: object, owner: str) -> Options:
    """Returns the step options that a user gave to `owner`.

    Raises:
        UsageError: They are not a mapping of supported options.
    """
    if options is None:
        return {}
    if not isinstance(options, Mapping):
        raise UsageError(f'the step options of {owner} must be a dict, such as {{"idempotent": True}}, not {options!r}')
    if unknown := [name for name in options if name not in _OPTIONS]:
        raise UsageError(f"{owner} has the unknown step option {unknown[0]!r}; the options are {', '.join(_OPTIONS)}")
    if not isinstance(options.get("retry"), Retry | int | None):
        raise UsageError(f"{owner}: `retry` must be a `rekindle.Retry(...)` or a number, but is {options['retry']!r}")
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


async def run(
    name: str, body: Callable[[], Awaitable[Any]], options: Options, argument: Any = None, state: object = None
) -> Any:
    """Runs `body` as a step, and returns its recorded result.

    Args:
        name: Includes the id of a tool call, so that parallel calls cannot get each other's results.
        body: Makes the call.
        options: For `Context.step`.
        argument: Describes the call in the timeline. It must not hold credentials.
        state: An object whose changes by `body` a replay repeats.
    """
    run, ctx = current_run.get(), role_context()
    assert run is not None and ctx is not None
    # `Context.step` would take an unknown limit for an argument of the function.
    if "limit" in options and options["limit"] not in run.resources.settings.get("limits", {}):
        raise UsageError(f"step `{name}` has the limit {options['limit']!r}, which no `app.limit` declares")
    policy = options.get("retry") or None
    if isinstance(policy, int):
        policy = Retry(attempts=policy)
    call = _Call(body, policy, state)
    keywords = {**options, "retry": policy and RecordedRetry(policy)}
    # A model with tools of its own may have effects, which `"idempotent": False` declares.
    if keywords.pop("readonly", False) and options.get("idempotent"):
        keywords[flow.READONLY] = True
    try:
        with waiting():
            result = await ctx.step(name, call.attempt, argument, **keywords)
    except AttemptFailed as failure:
        if not call.has_run:
            states.apply(state, failure.changes)
        error = failure.original()
    else:
        if not isinstance(result, WithChanges):
            return result
        if not call.has_run:
            states.apply(state, result.changes)
        return result.result
    raise error


class WithChanges(NamedTuple):
    """The recorded result of a call that changed its `state`."""

    result: Any
    changes: Any


class _Call:
    """As an object of this package, it keeps the engine from searching the framework's objects for changes."""

    def __init__(self, body: Callable[[], Awaitable[Any]], policy: Retry | None, state: object) -> None:
        self._body = body
        self._policy = policy
        self._state = state
        self._before: states.Snapshot | None = None
        self.has_run = False

    async def attempt(self, _argument: Any) -> Any:
        self.has_run = True
        if self._before is None:
            self._before = states.snapshot(self._state)
        try:
            result = await self._body()
            changes = states.changes(self._state, self._before, _report_loss)
            return WithChanges(result, changes) if changes else result
        except Exception as error:
            failure = AttemptFailed.of(error, self._policy is not None and self._policy.allows(error, step_attempt()))
            failure.changes = states.changes(self._state, self._before, _report_loss)
        # Outside the handler, so that the recorded traceback does not include the unmasked exception.
        raise failure


def _report_loss(field: object) -> None:
    if (attempt := current_attempt.get()) is not None:
        attempt.call.run.link.warn_once(
            f"a tool changed the field `{field}` of `deps` or `context` to a value that cannot be saved, so a replay "
            "does not repeat that change"
        )
