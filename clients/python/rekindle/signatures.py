"""The types by which a checker relates a workflow's function to its input and result."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping
from datetime import datetime
from typing import TYPE_CHECKING, Any, Literal, ParamSpec, Protocol, TypedDict, TypeVar

from .durations import Duration

P = ParamSpec("P")
Input = TypeVar("Input")

if TYPE_CHECKING:
    import typing_extensions

    # With the default, a bare `Handle` remains a complete annotation.
    Result = typing_extensions.TypeVar("Result", covariant=True, default=Any)
else:
    Result = TypeVar("Result", covariant=True)

WithInput = Callable[[Any, Input], Awaitable[Result]]
WithoutInput = Callable[[Any], Awaitable[Result]]


class MapFunction(Protocol[P, Result]):
    """A function that `App.map` has decorated. Its parameters are not the input of its sessions."""

    __name__: str
    __rekindle_workflow__: Any

    def __call__(self, *args: P.args, **kwargs: P.kwargs) -> Result: ...


class CallOptions(TypedDict, total=False):
    """The keywords that all ways to start a session share."""

    key: object
    timeout: Duration | None
    sizes: Mapping[str, int] | None
    priority: int


class ChildOptions(CallOptions, total=False):
    """The keywords of `ctx.start`."""

    detach: bool


class StartOptions(CallOptions, total=False):
    """The keywords of `Client.start`."""

    id: object
    delay: Duration | datetime | None
    labels: Mapping[str, object] | None
    signal: tuple[str, Any] | str | None
    reuse: Literal["finished"] | None
    debounce: Duration | None
