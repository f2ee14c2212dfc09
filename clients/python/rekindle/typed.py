"""Defines the base classes of the typed protocol states in the modules that `python -m rekindle codegen` generates."""

from __future__ import annotations

import functools
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, Generic, Literal, TypeVar, overload

from .errors import UsageError
from .roles import Done

if TYPE_CHECKING:
    from .context import Context
    from .message import Message

__all__ = ["Done", "End", "Off", "On", "State", "adapt"]

V = TypeVar("V")
S = TypeVar("S", bound="State")


@dataclass(frozen=True)
class On(Generic[S]):
    """The session has a patch of the protocol, and continues in the state `then`."""

    then: S
    on: Literal[True] = True


@dataclass(frozen=True)
class Off(Generic[S]):
    """The session is older than a patch of the protocol, and continues in the state `then`."""

    then: S
    on: Literal[False] = False


class State:
    """A state of a role's protocol. It allows one send or receive, which returns the next state.

    Attributes:
        ctx: For steps, timers, outputs and checkpoints.
    """

    def __init__(self, ctx: Context) -> None:
        self.ctx = ctx
        self._used = False

    @classmethod
    def restored(cls: type[S], ctx: Context) -> S:
        """Continues in this state after a restore. It must be the state in which the checkpoint was saved."""
        if ctx.restored is None:
            raise UsageError(f"`{cls.__name__}.restored` needs a role that resumes from a checkpoint")
        return cls(ctx)

    def _member(self, family: str, offset: int) -> str:
        return f"{family}[{(self.ctx.index - 1 + offset) % self.ctx.size(family) + 1}]"

    async def _scatter(self, family: str, label: str, payloads: Sequence[Any]) -> None:
        if len(payloads) != self.ctx.size(family):
            raise UsageError(f"`{family}` has {self.ctx.size(family)} members, but got {len(payloads)} payloads")
        for index, payload in enumerate(payloads, 1):
            await self.ctx.send(f"{family}[{index}]", label, payload)

    async def _rest(self, first: Message[Any], family: str) -> list[Message[Any]]:
        """Completes a gather whose first message has revealed the branch."""
        members = [f"{family}[{index}]" for index in range(1, self.ctx.size(family) + 1)]
        return [first if member == first.sender else await self.ctx.receive(member) for member in members]

    async def _once(self, call: Callable[..., Awaitable[V]], *arguments: Any) -> V:
        # A type checker cannot see that a state is used twice.
        if self._used:
            raise UsageError(f"the state `{type(self).__name__}` was already used; continue with the one it returned")
        self._used = True
        try:
            return await call(*arguments)
        except BaseException:
            self._used = False
            raise


class End(State):
    """A state in which the protocol has ended for the role."""

    @overload
    def done(self) -> Done[None]: ...
    @overload
    def done(self, result: V) -> Done[V]: ...
    def done(self, result: Any = None) -> Done[Any]:
        """Wraps the role's result."""
        return Done(result)


def adapt(initial: type[State], function: Callable[..., Awaitable[Done[V]]]) -> Callable[..., Awaitable[V]]:
    """Turns a function of the initial state into a function of the context, for `app.role`."""

    @functools.wraps(function)
    async def role(ctx: Context, *input: Any) -> V:
        return (await function(initial(ctx), *input)).result

    return role
