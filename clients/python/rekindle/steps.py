"""`@rekindle.step`: a function that is a recorded step inside a session, and a plain call outside."""

from __future__ import annotations

import contextlib
import functools
import inspect
from collections.abc import Awaitable, Callable, Collection, Coroutine, Iterator
from typing import Any, Concatenate, ParamSpec, Protocol, TypeVar, overload

from . import flow, permits, source_files
from .durations import Duration
from .errors import UsageError
from .retry import Retry
from .signatures import Compensated, Rest, Result
from .roles import Reading
from .worker.scope import role_context
from .worker.steps import DirectCall, current_attempt, direct_call, nested_limits, signatures
from .worker.steps.compensations import declare_reading
from .worker.steps.hedging import obstacle_to_hedging

P = ParamSpec("P")
T = TypeVar("T")

_NAME = "__rekindle_step__"


class StepDecorator(Protocol):
    """What `rekindle.step(...)` returns."""

    @overload
    def __call__(self, function: Callable[P, Awaitable[T]], /) -> Callable[P, Coroutine[Any, Any, T]]: ...
    @overload
    def __call__(self, function: Callable[P, T], /) -> Callable[P, Coroutine[Any, Any, T]]: ...


@overload
def step(function: Callable[P, Awaitable[T]], /) -> Callable[P, Coroutine[Any, Any, T]]: ...
@overload
def step(function: Callable[P, T], /) -> Callable[P, Coroutine[Any, Any, T]]: ...
@overload
def step(
    *,
    name: str | None = None,
    retry: Retry | int | None = None,
    timeout: Duration | None = None,
    heartbeat_timeout: Duration | None = None,
    idempotent: bool = False,
    readonly: bool = False,
    hedge: bool = False,
    track_arguments: bool = True,
    varies: Collection[str] = (),
    unknown: Callable[..., Any] | None = None,
    refusals: type[BaseException] | Collection[type[BaseException]] = (),
    compensate: Callable[Concatenate[Result, Rest], object] | Callable[[], object] | None = None,
    compensate_with: Reading | None = None,
    limit: permits.Limits | None = None,
    limit_key: object = None,
) -> Compensated[StepDecorator, Result, Rest]: ...
def step(function: Callable[..., Any] | None = None, /, *, name: str | None = None, **options: Any) -> Any:
    """Makes each call of a function in a role a step. Await it there, also if it is not `async`.

    Outside a session, and inside another step, the function is called as it is. Outside a session, each call has a
    new `idempotency_key()`. Inside a step that does not name all of its limits, it raises `UsageError`.

    Args:
        function: A coroutine function, or a function, which runs in a thread.
        name: Identifies the step in the journal. Default: the function's name.
        options: `retry`, `timeout`, `idempotent`, `unknown`, `compensate`, `compensate_with`, `limit`, `limit_key`
            and `heartbeat_timeout`, as for `Context.step`.
            `readonly=True` declares that the function has no effect, like a query or a model call.
            It implies `idempotent`, and a rollback may drop the step without a report.
            `refusals` has the exception classes after which the step has certainly had no effect, so that it is not listed.
            Without it, all classes of the app count as such.
            The app's own classes need no declaration, unless another error causes them.
            `hedge=True` is for an idempotent step that may hang under a retry around `wait_for`. If the retry has waited for
            `cancel_grace`, a hedged attempt runs the function again concurrently, under the same key. The first success counts.
            `track_arguments=False` promises that it does not change its arguments, which saves comparing large ones.
            `varies=["body"]` names parameters, or fields such as "order.note", that may differ in a replay.
    """
    from .context import Context

    parameters = inspect.signature(Context.step).parameters.values()
    known = [parameter.name for parameter in parameters if parameter.kind is parameter.KEYWORD_ONLY]
    limits = permits.named(options.pop("limit", None), options.pop("limit_key", None))
    is_tracked = options.pop("track_arguments", True)
    varies = options.pop("varies", ())
    heartbeat_timeout = options.pop("heartbeat_timeout", None)
    hedge = flow.check_hedge(options.pop("hedge", False))
    refusals = flow.check_refusals(options.pop("refusals", ()))
    readonly = options.pop("readonly", False)
    if not isinstance(readonly, bool):
        raise UsageError(f"`readonly` must be True or False, but is {readonly!r}")
    if readonly and options.get("compensate") is not None:
        raise UsageError("a step with `readonly=True` has no effect to compensate: remove `readonly` or `compensate`")
    if unknown := [option for option in options if option not in known]:
        names = ", ".join(["name", *known, "limit", "limit_key", "readonly", "track_arguments", "varies", "heartbeat_timeout", "hedge", "refusals"])
        raise UsageError(f"`rekindle.step` has no option `{unknown[0]}`; its options are {names}")
    if hedge:
        reason = obstacle_to_hedging(
            is_idempotent=bool(options.get("idempotent")),
            is_readonly=readonly,
            has_compensation=options.get("compensate") is not None,
            has_limit=bool(limits),
            has_timeout=options.get("timeout") is not None or heartbeat_timeout is not None,
        )
        if reason is not None:
            raise UsageError(f"this step cannot have `hedge=True`: {reason}")
        options[flow.HEDGE] = True
    options[flow.DECORATED] = limits
    if heartbeat_timeout is not None:
        options[flow.HEARTBEAT_TIMEOUT] = heartbeat_timeout
    if refusals:
        options[flow.REFUSALS] = refusals
    if readonly:
        options[flow.READONLY] = True
    if not is_tracked:
        options[flow.UNTRACKED] = True

    def decorate(function: Callable[..., Any]) -> Callable[..., Any]:
        if not callable(function):
            raise UsageError(f'`rekindle.step` takes a function, not {function!r}; give a name as `name="..."`')
        key = name or getattr(function, "__name__", type(function).__name__)
        source_files.claim_step(function)
        declare_reading(key, options.get("compensate"), options.get("compensate_with"))
        own = options | {flow.VARIES: signatures.check_varies(varies, function)} if varies else options

        def call(*args: Any, **kwargs: Any) -> Any:
            if (ctx := role_context()) is None:
                with _plain_call(function, key, limits):
                    return function(*args, **kwargs)
            # The function's own `timeout` is not that of the step.
            bound = {keyword: kwargs.pop(keyword) for keyword in known if keyword in kwargs} if kwargs else None
            target = functools.partial(function, **bound) if bound else function
            return ctx.step(key, target, *args, **own, **kwargs)

        async def call_async(*args: Any, **kwargs: Any) -> Any:
            if role_context() is None:
                with _plain_call(function, key, limits):
                    return await function(*args, **kwargs)
            return await call(*args, **kwargs)

        wrapper = functools.wraps(function)(call_async if inspect.iscoroutinefunction(function) else call)
        setattr(wrapper, _NAME, key)
        return wrapper

    return decorate if function is None else decorate(function)


@contextlib.contextmanager
def _plain_call(function: Callable[..., Any], name: str, limits: tuple[permits.Permit, ...]) -> Iterator[None]:
    attempt = current_attempt.get()
    if limits:
        nested_limits.check(name, [limit.name for limit in limits])
    if attempt is not None and (mocks := attempt.call.run.resources.mocks) is not None:
        mocks.check_nested(attempt.call, function, name)
    if attempt is not None or direct_call.get() is not None:
        yield
        return
    from uuid import uuid4

    token = direct_call.set(DirectCall(str(uuid4())))
    try:
        yield
    finally:
        direct_call.reset(token)


def step_name(function: object) -> str | None:
    """The name of a decorated step."""
    return getattr(function, _NAME, None)
