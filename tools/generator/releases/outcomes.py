"""What a program did, in a form that is equal for any two runs on one release.

An outcome has the result, outputs and replies, each session's status, pauses and `orphaned_steps`, and the provider's
ledger of calls, effects, lookups and compensations. It omits the order between concurrent tasks, the wording of
reasons, and drawn numbers and times. Keys and UUIDs count only as equal or different.
"""

from __future__ import annotations

import difflib
import json
import re
from collections import defaultdict
from collections.abc import Iterator
from dataclasses import dataclass, field, fields
from typing import Any

from rekindle.client.rollbacks import AffectedStep

from ..history import History
from ..programs import Child, Op, Program, Round, Tasks

PAUSE = ["pause", 0, None]
_PROVIDER_EVENTS = ("call", "effect", "lookup", "undo", "charge", "ship", "refund", "book")
_UUID = r"[0-9a-f]{8}(?:-[0-9a-f]{4}){3}-[0-9a-f]{12}"
_DRAW = re.compile(rf'\[("{_UUID}"), [\d.e-]+, [\d.]+\]')
"""A UUID, a random number and the time."""


@dataclass
class Outcome:
    """Keys and UUIDs are numbered, so only their equality counts. The first session is `main`.

    Attributes:
        ledgers: The provider's events and the pauses, as `[event, id, value]`. Each concurrent task has its own list.
        statuses: By session.
        reports: The role, name and fate of each entry of `orphaned_steps`, by session.
        reasons: Of the pauses. They are not compared, because a release may reword them.
    """

    ledgers: dict[str, list[list[Any]]]
    statuses: dict[str, str]
    reports: dict[str, list[list[str]]]
    result: Any
    outputs: list[Any]
    replies: list[list[int]]
    reasons: list[str] = field(compare=False)


def observe(program: Program, history: History, reports: dict[str, list[AffectedStep]]) -> Outcome:
    """Removes from a history what depends on the cluster's identity, the clock and the order of concurrent tasks."""
    names, tasks = _session_names(history), dict(_tasks(program.ops, "")) | dict(_tasks(program.setup, ", setup"))
    if program.rollback:
        # The steps of a role that stays down are settled while its peers continue.
        tasks |= _tasks([op for op in program.ops if op.kind == "fragile"], ", fragile")
    ledgers: dict[str, list[list[Any]]] = defaultdict(list)
    for event in history.events:
        if event.event in _PROVIDER_EVENTS:
            ledgers[names[event.session] + tasks[event.id]].append([event.event, event.id, event.value])
        elif event.event == "resume":
            ledgers[names[event.session]].append(PAUSE)
    # The client of a paused session cannot tell whether more is on its way.
    is_paused = history.statuses[history.session] == "paused"
    outcome = Outcome(
        ledgers,
        {names[id]: status for id, status in history.statuses.items()},
        {names[id]: sorted([it.role, names.get(it.name, it.name), it.fate] for it in its) for id, its in reports.items() if its},
        json.loads(_DRAW.sub(r"\1", json.dumps(history.result))),
        [] if is_paused else history.outputs,
        [] if is_paused else sorted(map(list, history.replies.items())),
        [event.value for event in history.events if event.event == "resume"],
    )
    return numbered(outcome)


def numbered(outcome: Outcome) -> Outcome:
    """Numbers the keys and UUIDs in the order in which they occur, also if they have numbers already."""
    numbers: dict[str, int] = {}
    text = json.dumps(vars(outcome) | {"reasons": []}, sort_keys=True)
    text = re.sub(rf"{_UUID}|<\d+>", lambda key: f"<{numbers.setdefault(key[0], len(numbers))}>", text)
    return Outcome(**json.loads(text) | {"reasons": outcome.reasons})


def describe(old: Outcome, new: Outcome) -> str:
    """The lines that differ, and the reasons of the pauses."""
    changes = [line for line in difflib.unified_diff(list(_lines(old)), list(_lines(new)), n=0) if line[0] != "@"][2:]
    reasons = [f"{side} pause: {reason}" for side, it in (("old", old), ("new", new)) for reason in dict.fromkeys(it.reasons)]
    return "\n".join(f"  {line}" for line in changes + reasons)


def _lines(outcome: Outcome) -> Iterator[str]:
    for task, ledger in outcome.ledgers.items():
        yield from (f"{task}: {event} {id} {json.dumps(value)}" for event, id, value in ledger)
    for part in fields(outcome):
        if part.compare and part.name != "ledgers":
            yield f"{part.name}: {json.dumps(getattr(outcome, part.name))}"


def _session_names(history: History) -> dict[str, str]:
    names = {history.session: "main"}
    for start in history.events:
        if start.event == "start" and start.session not in names:
            prefix = f"child {start.id}."
            names[start.session] = f"{prefix}{sum(name.startswith(prefix) for name in names.values())}"
    return names


def _tasks(ops: list[Op], task: str) -> Iterator[tuple[int, str]]:
    """Yields the task of each operation. A first branch continues the task that starts it."""
    for op in ops:
        yield op.id, task
        if isinstance(op, Tasks):
            for index, branch in enumerate(op.branches):
                yield from _tasks(branch, f", branch {op.id}.{index}" if index else task)
        elif isinstance(op, Round):
            yield from _tasks(op.ops, task)
        elif isinstance(op, Child):
            yield from _tasks(op.program.ops, "")
