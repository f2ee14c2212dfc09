"""Tracks where a role is in its protocol, for `ctx.allowed`. The agent's monitor enforces the protocol; this only mirrors it."""

from __future__ import annotations

from functools import cached_property
from typing import NamedTuple

from ...errors import UsageError
from ..transport import Header

_MAX_UNFOLLOWED_SENDS = 64


class Edge(NamedTuple):
    """A message of the role. The peer `W[*]` stands for a multicast."""

    source: int
    sends: bool
    peer: str
    label: str
    payload: list[str]
    target: int


class Position:
    """The agent gives the state at the start and with each message. The worker follows the sends in between."""

    def __init__(self, start: Header) -> None:
        self._role: str = start["role"]
        self._machine: Header | None = start.get("machine")
        self._state: int | None = start.get("state")
        self._sends: list[tuple[str, str]] = []
        """Those since `_state`. Few roles ask for their state, so they are followed only on demand."""

    @property
    def state(self) -> int | None:
        """None inside the lanes of a `par` or of a family."""
        self._follow_sends()
        return self._state

    def note_message(self, state: int | None) -> None:
        """Takes the state that the agent gives with a message."""
        self._state = state
        self._sends.clear()

    def note_send(self, to: str, label: str) -> None:
        """Follows a message that the role sends."""
        self._sends.append((to, label))
        if len(self._sends) > _MAX_UNFOLLOWED_SENDS:
            self._follow_sends()

    def _follow_sends(self) -> None:
        for to, label in self._sends:
            if self._state is not None:
                self._state = self._targets.get((self._state, to.removesuffix("[*]"), label))
        self._sends.clear()

    def sends(self) -> list[Edge]:
        """The messages that the role may send now.

        Raises:
            UsageError: The state is not known.
        """
        if self._machine is None:
            raise UsageError(
                f"the agent did not describe the protocol of role `{self._role}`: the agent is of an earlier release, "
                "or the role has more than 512 transitions"
            )
        if self.state is None or self.state in self._machine.get("forks", ()):
            raise UsageError(
                f"role `{self._role}` is in the lanes of a `par` or of a family, where `ctx.allowed` is not available"
            )
        return [edge for edge in self.edges if edge.source == self.state and edge.sends]

    def senders(self, state: int | None) -> set[str]:
        """The roles of which one sends the next message in a state. Empty if it is this role's turn, or the end."""
        edges = [edge for edge in self.edges if edge.source == state]
        return set() if any(edge.sends for edge in edges) else {edge.peer for edge in edges}

    def peers(self) -> set[str]:
        """The roles with which this one exchanges messages."""
        return {edge.peer for edge in self.edges}

    def labels_from(self, peer: str) -> set[str]:
        """The labels that the role ever receives from a peer."""
        return {edge.label for edge in self.edges if edge.peer == peer and not edge.sends}

    def answers(self, peer: str, label: str) -> list[Edge]:
        """The first messages of a peer after the role sends it this label, or all of them if that is in a lane."""
        questions = [edge for edge in self.edges if edge.sends and (edge.peer, edge.label) == (peer, label)]
        states = [edge.target for edge in questions if edge.source == self.state] or [it.target for it in questions]
        incoming = [edge for edge in self.edges if edge.peer == peer and not edge.sends]
        for state in states:
            others = (edge for edge in self.edges if edge.source == state and edge not in incoming)
            states.extend({edge.target for edge in others} - {*states})
        return [edge for edge in incoming if edge.source in states] or incoming

    @cached_property
    def edges(self) -> list[Edge]:
        """All messages of the role outside lanes."""
        return [Edge(*edge) for edge in (self._machine or {}).get("edges", ())]

    @cached_property
    def _targets(self) -> dict[tuple[int, str, str], int]:
        edges = (self._machine or {}).get("edges", ())
        return {(at, peer.removesuffix("[*]"), label): to for at, sends, peer, label, _, to in edges if sends}
