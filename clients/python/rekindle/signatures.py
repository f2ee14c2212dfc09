"""Declares types for type checkers: protocols that relate a workflow's function to its input and result and a step to its compensation, and
the keywords of calls such as `Client.start`.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping
from datetime import datetime
from typing import TYPE_CHECKING, Any, Literal, NoReturn, ParamSpec, Protocol, TypedDict, TypeVar, overload

from .durations import Duration

P = ParamSpec("P")
Input = TypeVar("Input")
First = TypeVar("First", contravariant=True)
Decorator = TypeVar("Decorator", covariant=True)

if TYPE_CHECKING:
    import typing_extensions

    # With the default, a bare `Handle` remains a complete annotation.
    Result = typing_extensions.TypeVar("Result", covariant=True, default=Any)
    Rest = typing_extensions.ParamSpec("Rest", default=...)
else:
    Result = TypeVar("Result", covariant=True)
    Rest = ParamSpec("Rest")

WithInput = Callable[[Any, Input], Awaitable[Result]]
WithoutInput = Callable[[Any], Awaitable[Result]]


class MapFunction(Protocol[P, Result]):
    """A function that `App.map` has decorated. Its parameters are not the input of its sessions."""

    __name__: str
    __rekindle_workflow__: Any

    def __call__(self, *args: P.args, **kwargs: P.kwargs) -> Result: ...


class _SameParameters(Protocol[First, Rest]):
    """A step with two or more parameters, whose compensation takes those and no result."""

    @overload
    def __call__(self, first: First, /, *args: Rest.args, **kwargs: Rest.kwargs) -> object: ...
    @overload
    def __call__(self, first: Any, second: Any, /, *args: Any, **kwargs: Any) -> object: ...


class Compensated(Protocol[Decorator, Result, Rest]):
    """A `Decorator` that accepts only the steps that a compensation with the parameters `Result, *Rest` can undo.

    A call of a union must fit each member. The second only checks, so the step keeps its own, narrower, result type.
    """

    @property
    def __call__(
        self,
    ) -> Decorator | Callable[[Callable[..., Result | Awaitable[Result]] | _SameParameters[Result, Rest]], NoReturn]: ...


class SessionOptions(TypedDict, total=False):
    """The keywords that all ways to start a session share."""

    key: object
    timeout: Duration | None
    sizes: Mapping[str, int] | None
    priority: int
    labels: Mapping[str, object] | None


class CallOptions(SessionOptions, total=False):
    """The keywords of `ctx.call`."""

    fair_key: object


class ChildOptions(CallOptions, total=False):
    """The keywords of `ctx.start`."""

    detach: bool


class RequestOptions(TypedDict, total=False):
    """The keywords of `Handle.request`."""

    timeout: Duration | None
    role: str | None
    idempotency_key: object


class StartOptions(SessionOptions, total=False):
    """The keywords of `Client.start`."""

    id: object
    version: str | Mapping[str, str] | None
    delay: Duration | datetime | None
    signal: tuple[str, Any] | str | None
    reuse: Literal["finished", "existing"] | None
    debounce: Duration | None
