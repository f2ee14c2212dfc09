"""Programs that read every clock and generator around waits and checkpoints, and are then rewound, forked or repaired."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator
from dataclasses import dataclass

from ..dice import Dice
from ..history import Event, Violation
from .programs import Op

_KINDS = {"read": 6, "book": 4, "look": 2, "sleep": 1, "gather": 2, "output": 1, "burst": 1}
_IN_REPAIRS = {"book": "charge", "output": "read"}


@dataclass
class Readings:
    """The interpreters, [in Python](../../generator-app/readings.py) and in TypeScript, define the kinds. Ids grow in program order.

    Attributes:
        shape: Each round has a checkpoint at its `head` or its `tail`, or `none`.
        operation: The client's `rewind`, `fork` or `repair`, or `none`. It names the step `line`, at the wait of that step's round.
    """

    rounds: list[list[Op]]
    shape: str
    operation: str
    line: int


class Writer(Dice):
    """Each round ends with a wait, at which the session is evicted."""

    def program(self) -> Readings:
        """A repair keeps the later effects, so they are irreversible there, and get no time as an argument. It refuses to pass an output."""
        count, operation = self._pick(1, 2, 3), self._pick("none", "rewind", "fork", "repair")
        rounds, line, target = [], 0, self._random.randrange(count)
        for number in range(count):
            ops = self._block(operation)
            if number == target:
                ops += [Op("look", self._id()), Op("line", line := self._id()), *self._block(operation)]
            if self._chance(0.15):
                ops.append(Op("crash", self._id()))
            rounds.append([*ops, Op("read", self._id()), Op("signal", self._id()), *self._block(operation, "signal")])
        return Readings(rounds, self._pick("none", "head", "tail"), operation, line)

    def _block(self, operation: str, after: str = "") -> list[Op]:
        return [self._op(kind, operation) for kind in self._kinds(_KINDS, 0 if after else 1, 4)]

    def _op(self, kind: str, operation: str) -> Op:
        if kind == "gather":
            return Op(kind, self._id(), blocks=[[self._op(it, operation) for it in ("book", "read")] for _ in range(2)])
        return Op(_IN_REPAIRS.get(kind, kind) if operation == "repair" else kind, self._id(), self._pick(1, 5, 20))


def check(program: Readings, events: list[Event], statuses: list[str]) -> list[Violation]:
    """Returns the broken rules. A `read` has the times, the numbers and the UUIDs of one operation, and an `effect` its UUIDs and key."""
    stops = [Violation("status", f"a session is {status}") for status in statuses if status != "completed"]
    return [*_replays(program, events), *_draws(events), *stops]


def _replays(program: Readings, events: list[Event]) -> Iterator[Violation]:
    """Past the line, the operation begins another run. A repair renews no draw that an effect holds, and its judge is `twice`."""
    operation = next((event for event in events if event.event == "operation"), None)
    first: dict[tuple[int, str], Event] = {}
    for event in (it for it in events if it.event == "read"):
        is_new_run = operation is not None and event.at > operation.at and event.session == operation.session and event.id > program.line
        earlier = first.setdefault((event.id, event.session if is_new_run else ""), event)
        if earlier.value != event.value:
            yield Violation("replay", f"operation {event.id} has read {earlier.value}, and then {event.value}")
            return


def _draws(events: list[Event]) -> Iterator[Violation]:
    readers: dict[str, set[int]] = defaultdict(set)
    keys: dict[str, set[str]] = defaultdict(set)
    live: dict[tuple[str, int], set[str]] = defaultdict(set)
    undone = {event.value for event in events if event.event == "undo"}
    for event in events:
        for uuid in event.value["uuids"] if event.event in ("read", "effect") else ():
            if event.event == "read":
                readers[uuid].add(event.id)
            else:
                keys[uuid].add(event.value["key"])
        if event.event == "effect" and event.value["key"] not in undone:
            live[event.session, event.id].add(event.value["key"])
    yield from (Violation("uuid", f"the operations {sorted(ids)} have drawn {uuid}") for uuid, ids in readers.items() if len(ids) > 1)
    yield from (Violation("draw", f"{uuid} has gone to {len(its)} effects") for uuid, its in keys.items() if len(its) > 1)
    yield from (Violation("twice", f"step {id} has {len(its)} effects") for (_, id), its in live.items() if len(its) > 1)
