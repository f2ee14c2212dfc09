"""Defines the result of `ctx.allowed`: the messages that the protocol lets a role send now, with their payload types."""

from __future__ import annotations

from collections.abc import Generator
from dataclasses import dataclass
from functools import cached_property
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from .roles import Role
    from .worker.replay.position import Edge


@dataclass(frozen=True)
class AllowedMessage:
    """A message that the protocol lets a role send.

    Attributes:
        to: The receiver, or `family[*]` for a multicast.
        label: The label.
        type: What the payload's type name stands for in the module of the role's function. None if the message has
            no payload, and `typing.Any` if that module lacks the name.
    """

    to: str
    label: str
    type: Any

    @cached_property
    def schema(self) -> dict[str, Any] | None:
        """The JSON schema of the payload, or None if the message has none."""
        from .schemas import json_schema

        return None if self.type is None else json_schema(self.type)


class AllowedMessages(list[AllowedMessage]):
    """A list that may also be awaited, like the results of the context's other methods."""

    def __await__(self) -> Generator[None, None, AllowedMessages]:
        yield from ()
        return self


def describe(role: Role, edge: Edge) -> AllowedMessage:
    """Resolves the payload type of one of the role's messages."""
    from .schemas import payload_type

    return AllowedMessage(edge.peer, edge.label, payload_type(edge.payload, role.scope))
