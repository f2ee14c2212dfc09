"""What the simulated agent records for one role, and how it checks a replay against that."""

from __future__ import annotations

import reprlib
from collections import deque
from typing import Any, NamedTuple

from ..worker.connection import Header
from .errors import Nondeterminism
from ..machines import Machine
from .plan import Payload

_ADVICE = "move clocks, randomness and I/O into `ctx.step`, and keep everything that a loop needs in its checkpoint"


class Request(NamedTuple):
    """A pending `receive`, `step` or `sleep`."""

    header: Header
    time_ms: int

    def __str__(self) -> str:
        header = self.header
        if header["type"] == "receive":
            return f"a message from `{header['from']}`" if "from" in header else "a message"
        return f"step `{header['name']}`" if header["type"] == "step" else "a timer"


class Answer(NamedTuple):
    """A frame that answered a request, or `cancel`."""

    request: Request | None
    header: Header
    body: bytes


class Emission(NamedTuple):
    """A message or an output."""

    action: str
    payload: Payload

    def __str__(self) -> str:
        return f"{self.action} with {_show(self.payload)}" if self.payload[0] else self.action


class Journal:
    """The durable record of a role, and the state of its current incarnation."""

    def __init__(self, name: str, machine: Machine, now_ms: int) -> None:
        self.name = name
        self.machine = machine
        self.state = machine.initial
        self.inbox: dict[str, deque[tuple[str, Payload, int]]] = {}
        self.now_ms = now_ms
        self.received = 0
        self.restarts = 0
        self.incarnation = 0
        self.cancelled = False
        self.checkpoint: Payload | None = None
        self.checkpoint_ms = now_ms
        self.answers: list[Answer] = []
        self.emissions: list[Emission] = []
        self.deadlines: dict[str, int] = {}
        self.interrupted: set[str] = set()
        self.begin_incarnation(0)

    def begin_incarnation(self, instance: int) -> None:
        """Starts a replay of everything since the checkpoint."""
        self.instance = instance
        self.pending: dict[int, Request] = {}
        self.running: set[int] = set()
        self.done = False
        self.has_compensations = False
        self.unreplayed = deque(self.answers)
        self.unrepeated = deque(self.emissions)

    def save(self, checkpoint: Payload) -> None:
        """Replaces the record up to here with a checkpoint."""
        self.checkpoint, self.checkpoint_ms = checkpoint, self.now_ms
        self.answers, self.emissions = [], []

    @property
    def replaying(self) -> bool:
        """Whether the incarnation has yet to catch up."""
        return bool(self.unreplayed or self.unrepeated)

    def is_new(self, emission: Emission) -> bool:
        """Records an emission, or checks that it repeats the recorded one."""
        if not self.unrepeated:
            self.emissions.append(emission)
            return True
        recorded = self.unrepeated.popleft()
        if emission != recorded:
            raise Nondeterminism(
                f"on replay, role `{self.name}` {emission}, but in the first run it {recorded}; {_ADVICE}"
            )
        return False

    def find_replayed_request(self) -> int | None:
        """The pending request that the next recorded answer belongs to."""
        recorded = self.unreplayed[0].request
        assert recorded is not None
        identity = _identity(recorded.header)
        return next((number for number, request in self.pending.items() if _identity(request.header) == identity), None)

    def divergence(self) -> Nondeterminism:
        """The error for a replay that cannot continue."""
        now = "returned" if self.done else f"waits for {' and '.join(map(str, self.pending.values())) or 'nothing'}"
        before = f"waited for {self.unreplayed[0].request}" if self.unreplayed else str(self.unrepeated[0])
        return Nondeterminism(f"on replay, role `{self.name}` {now}, but in the first run it {before}; {_ADVICE}")


def _identity(header: Header) -> tuple[Any, ...]:
    return header["type"], header.get("key"), header.get("from")


def _show(payload: Payload) -> str:
    return payload[1][:200].decode(errors="replace") if payload[0] == "application/json" else reprlib.repr(payload[1])
