"""Compares the provider's ledger with that of each right course, and accepts any. It uses no clock.

It has one allowance. An abandoned step may act before its role's next effect, if it is then claimed, compensated or listed.

The rules require:

* `cleanup`, `missing`, `surplus`, `twice`: the effects of the reference, each once, and no others.
* `order`, `child order`: no step reaches the provider before an earlier step, or a cancelled child, has settled.
* `leftover`: a step that acts after its caller gave up is claimed by an equal call, compensated or listed. This is the
  only allowance.
* `uncompensated`, `undone`, `undo order`: the compensations of a stopped or failed role follow its cleanup, newest
  first.
* `unlisted`, `needless report`: `orphaned_steps` has each refused step and failed cleanup, and no received step, unless
  it overlapped an abandoned call, or is reversible and its `gather` or task group has raised.
* `lost`: a success is compensated or listed if a call that was open beside it is abandoned with a block that holds
  both.
* `status`: each session ends as in the reference.
* `course`, `stuck`: each operation begins, returns, fails or is cancelled as in asyncio. After a fifth of `--timeout`
  without an event, all gates open.

Any right course of a program passes. The reference cannot predict about a tenth of the programs: those with a cleanup
that never ends, with tasks, promises or cleanups that outlast their role, with a stop that follows the role's end or
leaves no mark, with a role that keeps asking after its stop, and with too many orders of events. The summary counts
each kind. They run without gates from their stop on, and only `twice`, `leftover`, `uncompensated`, `undone` and
`status` apply.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator
from dataclasses import dataclass, field
from itertools import combinations

from ..history import Event, Violation
from .cases import Case
from .reference import COURSE, Reference

_UNDONE = ("compensated", "unsettled")


@dataclass
class Outcome:
    """What a run in Rekindle has left behind.

    Attributes:
        statuses: By the id of the role's operation.
        listed: The fate of each entry of `orphaned_steps`, by the id of the role and the entry's name.
    """

    events: list[Event] = field(default_factory=list)
    statuses: dict[int, str] = field(default_factory=dict)
    listed: dict[tuple[int, str], str] = field(default_factory=dict)


def check(case: Case, outcome: Outcome) -> list[Violation]:
    """Returns the broken rules of the course that the run is closest to. Without a reference, checks only what holds for any course."""
    if case.flaw:
        return [Violation(*violation) for violation in _Judge(case, case.courses[0], outcome).any_course()]
    return min((_check(_Judge(case, reference, outcome)) for reference in case.courses), key=len)


def _check(judge: _Judge) -> list[Violation]:
    rules = judge.effects(), judge.order(), judge.undos(), judge.reports(), judge.statuses(), judge.course()
    return [Violation(*violation) for rule in rules for violation in rule]


class _Judge:
    def __init__(self, case: Case, reference: Reference, outcome: Outcome) -> None:
        self._case, self._reference, self._outcome = case, reference, outcome
        self._ops = {op.id: op for op in case.program.walk()}
        self._first: dict[str, int] = {}
        self._keys: dict[int, list[str]] = defaultdict(list)
        for event in outcome.events:
            self._first.setdefault(f"{event.event} {event.id}", event.at)
            if event.event == "effect":
                self._keys[event.id].append(event.value)
        self._undone = list(dict.fromkeys(event.id for event in outcome.events if event.event == "undo"))

    def _fate(self, id: int) -> str | None:
        return self._outcome.listed.get((self._reference.roles.get(id, 0), f"step-{id}"))

    def _later(self, marks: set[str], than: str) -> list[str]:
        return sorted(mark for mark in marks if self._first.get(mark, -1) > self._first[than])

    def _repeats(self) -> Iterator[tuple[str, str]]:
        for id, keys in self._keys.items():
            if len(set(keys) if self._ops[id].recovery == "idempotent" else keys) > 1:
                yield "twice", f"step {id} has acted {len(keys)} times"

    def any_course(self) -> Iterator[tuple[str, str]]:
        """The run's own marks tell which results were received. A terminated session has neither cleaned up nor listed anything."""
        yield from self._repeats()
        statuses = self._outcome.statuses
        # The walk reaches an inner child last.
        roles = {op.id: child.id for child in self._case.program.walk() if child.kind == "child" for op in child.walk()}
        for id in sorted(id for id, status in statuses.items() if status not in ("completed", "failed", "cancelled", "terminated")):
            yield "status", f"the session of role {id} is {statuses[id]}"
        # A cleanup may outlast its role, which then notes no end of it.
        protected = {op.id for it in self._case.program.walk() if it.kind == "cleanup" for op in it.walk()}
        for id in sorted({*self._keys, *self._undone}):
            status, is_received = statuses.get(roles[id]), f"return {id}" in self._first
            is_listed = self._outcome.listed.get((roles[id], f"step-{id}")) not in (None, *_UNDONE)
            if id in self._undone:
                if id not in self._keys or (is_received and status == "completed"):
                    yield "undone", f"step {id} is compensated, but has not acted or must stay"
            elif is_received and self._ops[id].reversible and status in ("cancelled", "failed"):
                yield "uncompensated", f"step {id} is not compensated"
            elif not (is_received or is_listed or id in protected or status == "terminated"):
                yield "leftover", f"step {id} acted for no caller, and is neither compensated nor listed"

    def effects(self) -> Iterator[tuple[str, str]]:
        reference = self._reference
        for id in sorted(reference.effects - self._keys.keys()):
            yield "cleanup" if id in reference.cleanups else "missing", f"step {id} acts in asyncio, but not here"
        yield from self._repeats()
        for id in self._keys:
            if id in reference.abandoned:
                if id not in self._undone and self._fate(id) in (None, *_UNDONE):
                    yield "leftover", f"step {id} acted for no caller, and is neither compensated nor listed"
            elif id not in reference.effects:
                yield "surplus", f"step {id} acts here, but not in asyncio"

    def order(self) -> Iterator[tuple[str, str]]:
        """Gates delay the effects, so a step is judged by its arrival at the provider."""
        for id, earlier in self._reference.after.items():
            if f"call {id}" in self._first and (late := self._later(earlier - {f"effect {id}"}, f"call {id}")):
                roles = {self._reference.roles[int(mark.split()[1])] for mark in late}
                rule = "order" if roles == {self._reference.roles[id]} else "child order"
                yield rule, f"step {id} began before {', '.join(late)}"

    def undos(self) -> Iterator[tuple[str, str]]:
        reference = self._reference
        due = [id for ids in reference.undos.values() for id in ids]
        for id in due:
            if id in self._keys and id not in self._undone:
                yield "uncompensated", f"step {id} is not compensated"
        for id in self._undone:
            if id not in self._keys or (id not in due and id not in reference.abandoned):
                yield "undone", f"step {id} is compensated, but has not acted or must stay"
            elif late := self._later({*reference.settled[reference.roles[id]], f"effect {id}"}, f"undo {id}"):
                yield "undo order", f"step {id} is compensated before {', '.join(late)}"
        for first, second in combinations((id for id in self._undone if id in reference.roles), 2):
            if reference.roles[first] == reference.roles[second] and self._precedes(first, second):
                yield "undo order", f"step {first} is compensated before the later step {second}"

    def _precedes(self, first: int, second: int) -> bool:
        """An abandoned step, even if it is claimed, has no order with one that was running beside it."""
        gates = [id for id, _ in self._reference.gates]
        if first in gates and second in gates:
            return gates.index(first) < gates.index(second)
        return f"effect {first}" in self._reference.after.get(second, ())

    def reports(self) -> Iterator[tuple[str, str]]:
        # Rust's `select!` ends at a refused branch, without beginning the later ones.
        rivals = (it for op in self._ops.values() if op.kind == "race" and f"cancel {op.id}" in self._first for it in op.blocks[1])
        for id in sorted(self._reference.listed - {it.id for it in rivals if f"begin {it.id}" not in self._first}):
            if self._fate(id) is None:
                yield "unlisted", f"step {id} was refused or has failed a cleanup, and is not listed"
        for id in sorted(self._reference.lost):
            if id in self._keys and id not in self._undone and self._fate(id) is None:
                yield "lost", f"step {id} succeeded beside a call that was abandoned with their block, and is not listed"
        for id in sorted(self._reference.effects):
            may_be_lost = self._overlaps_abandoned_call(id) or self._is_untaken(id)
            if (fate := self._fate(id)) and not (fate == "unreceived" and may_be_lost):
                yield "needless report", f"step {id} is listed as {fate}, but its caller has received it"

    def _is_untaken(self, id: int) -> bool:
        """Whether it is a reversible step in a branch of a block that has raised."""
        blocks = (op for op in self._ops.values() if op.kind in ("gather", "group") and any(it.id == id for it in op.walk()))
        ends = (f"{mark} {op.id}" for op in blocks for mark in ("error", "cancel") if mark == "error" or op.kind == "group")
        return self._ops[id].reversible and any(end in self._first for end in ends)

    def _overlaps_abandoned_call(self, id: int) -> bool:
        """The agent cannot tell whether the result of such a step was lost with its block."""
        first, never = self._first, len(self._outcome.events)
        for op in self._ops.values():
            if op.kind not in ("step", "child") or any(it.id == id for it in op.walk()):
                continue
            is_abandoned = f"cancel {op.id}" in first or not (f"return {op.id}" in first or f"error {op.id}" in first)
            has_begun = first.get(f"begin {op.id}", never) < first.get(f"return {id}", never)
            if is_abandoned and has_begun and first.get(f"effect {id}", never) < first.get(f"cancel {op.id}", never):
                return True
        return False

    def statuses(self) -> Iterator[tuple[str, str]]:
        expected = self._reference.statuses | ({self._case.program.id: "timed_out"} if self._case.stop == "timeout" else {})
        for id in sorted(expected.keys() | self._outcome.statuses.keys()):
            if (found := self._outcome.statuses.get(id, "absent")) != (status := expected.get(id, "absent")):
                yield "status", f"the session of role {id} is {found}, and not {status}"

    def course(self) -> Iterator[tuple[str, str]]:
        marks = self._reference.marks
        if "open 0" in self._first:
            reached = {mark for mark, at in self._first.items() if at < self._first["open 0"]}
            stages = [*(gate for _, gate in self._reference.gates), marks]
            lacking = (sorted(set(stage) - reached) for stage in stages)
            yield "stuck", f"the run stood still without {', '.join(next(filter(None, lacking), ['its end']))}"
        elif extra := [mark for mark in self._first if mark.startswith(COURSE) and mark not in marks | self._reference.late_marks]:
            yield "course", f"asyncio has no {extra[0]}"
