"""`@sql.transaction`: a step whose changes to the database commit exactly once."""

from __future__ import annotations

import contextlib
import functools
import inspect
from collections.abc import Awaitable, Callable, Coroutine, Iterator
from contextvars import ContextVar
from typing import TYPE_CHECKING, Any, Concatenate, ParamSpec, Protocol, TypeVar, cast, overload
from weakref import WeakKeyDictionary

from ..errors import UsageError
from ..options import TransactionOptions
from ..retry import Retry
from ..signatures import Compensated, Rest, Result
from ..steps import step
from ..worker.steps import current_attempt, direct_call, idempotency_key
from .execution import Execution
from .keys import Key
from .outcomes import Outcome, Policy

if TYPE_CHECKING:
    from typing_extensions import Unpack

P = ParamSpec("P")
T = TypeVar("T")

_enclosing: ContextVar[str | None] = ContextVar("rekindle_transaction", default=None)
_names_by_attempt: WeakKeyDictionary[object, set[str]] = WeakKeyDictionary()


class TransactionDecorator(Protocol):
    """What `sql.transaction(...)` returns. The decorated function loses its first parameter."""

    @overload
    def __call__(self, function: Callable[Concatenate[Any, P], Awaitable[T]], /) -> Callable[P, Coroutine[Any, Any, T]]: ...
    @overload
    def __call__(self, function: Callable[Concatenate[Any, P], T], /) -> Callable[P, Coroutine[Any, Any, T]]: ...


def transaction(
    engine: Any = None,
    /,
    *,
    name: str | None = None,
    retry: Retry | int | None = None,
    compensate: Callable[Concatenate[Result, Rest], object] | Callable[[], object] | None = None,
    **options: Unpack[TransactionOptions],
) -> Compensated[TransactionDecorator, Result, Rest]:
    """Makes `function(connection, ...)` a step that runs in one transaction, and commits once whatever crashes.

    Callers omit the first argument. The transaction commits when the function returns, and is rolled back if it raises.
    A repeat returns the stored result. Outside a session, the function runs in an ordinary transaction.

    Args:
        engine: An engine, for a connection; a `sessionmaker`, for an ORM session; or a function without arguments that
            returns either. An async function needs the async kind. Default: `ctx.loaded`.
        name: Identifies the step. Default: the function's name.
        retry: For the function's errors. Outages of the database, deadlocks and serialization failures get 30 attempts anyway.
        compensate: As for `rekindle.step`.
        options: `timeout`, `compensate_with`, `limit` and `limit_key`, as for `rekindle.step`.

    Raises:
        OutcomeUnknown: From the step, if its last attempt could neither read its key nor commit its failure.
    """
    if inspect.isfunction(engine) and inspect.signature(engine).parameters:
        raise UsageError("`sql.transaction` needs parentheses: write `@sql.transaction(engine)`")
    if needless := options.keys() & {"idempotent", "unknown", "readonly"}:
        raise UsageError(f"`sql.transaction` has no option `{min(needless)}`: its key makes a repeat harmless")
    if "hedge" in options:
        raise UsageError("`sql.transaction` has no option `hedge`: a second transaction would wait for the first; use `timeout=`")

    def decorate(function: Callable[..., Any]) -> Callable[..., Any]:
        label, signature = name or function.__name__, inspect.signature(function)
        if not signature.parameters:
            raise UsageError(f"transaction `{label}` needs a first parameter for its connection or session")

        def call(*args: Any, **kwargs: Any) -> Any:
            _warn_on_event_loop(label)
            with _execution(label, engine, lambda handle: function(handle, *args, **kwargs)) as execution:
                return execution.run()

        async def call_async(*args: Any, **kwargs: Any) -> Any:
            with _execution(label, engine, lambda handle: function(handle, *args, **kwargs)) as execution:
                return await execution.run_async()

        body: Any = functools.wraps(function)(call_async if inspect.iscoroutinefunction(function) else call)
        body.__signature__ = inspect.signature(functools.partial(function, None))
        declare = step(name=label, retry=Policy(retry), idempotent=True, compensate=compensate, **options)
        decorated: Callable[..., Any] = declare(body)
        return decorated

    return cast("Compensated[TransactionDecorator, Result, Rest]", decorate)


def _warn_on_event_loop(name: str) -> None:
    attempt = current_attempt.get()
    if attempt is not None and attempt.call.run.is_on_loop():
        attempt.call.run.link.warn_once(
            f"the async step `{attempt.call.name}` calls the sync transaction `{name}`: that blocks the event loop, and "
            "its result cannot be awaited; call it from the role, or through `asyncio.to_thread`"
        )


@contextlib.contextmanager
def _execution(name: str, engine: Any, function: Callable[[Any], Any]) -> Iterator[Execution]:
    attempt = current_attempt.get()
    if outer := _enclosing.get():
        raise UsageError(f"transaction `{outer}` calls transaction `{name}`; pass the connection to a plain function")
    names = set() if attempt is None else _names_by_attempt.setdefault(attempt, set())
    if name in names:
        raise UsageError(f"one step calls transaction `{name}` twice, which looks like a repeat; call it from the role")
    names.add(name)
    outcome = None if attempt is None else Outcome(attempt, name)

    def call(handle: Any) -> Any:
        if outcome is not None:
            outcome.require_latest()
        return function(handle)

    execution = None
    token = _enclosing.set(name)
    try:
        execution = Execution(name, _source(name, engine), _key(name), call)
        yield execution
    except Exception as error:
        names.discard(name)
        if outcome is not None:
            outcome.require_certain(error, execution.phase if execution else "unread")
        raise
    finally:
        _enclosing.reset(token)


def _source(name: str, engine: Any) -> Any:
    if hasattr(engine, "session_factory"):
        raise UsageError(f"transaction `{name}` needs its own session: pass the `session_factory` of the scoped session")
    if engine is not None:
        return engine() if callable(engine) and not hasattr(engine, "kw") else engine
    attempt = current_attempt.get()
    if attempt is None or attempt.call.run.loaded is None:
        raise UsageError(f"transaction `{name}` has no engine: pass one to it, or to `app.serve(state=)`")
    return attempt.call.run.loaded


def _key(name: str) -> Key | None:
    if (attempt := current_attempt.get()) is not None:
        start = attempt.call.run.start
        return Key(idempotency_key(), name, start["session"], start["incarnation"])
    direct = direct_call.get()
    return Key(direct.key, name, "test", 0) if direct is not None and direct.may_repeat else None
