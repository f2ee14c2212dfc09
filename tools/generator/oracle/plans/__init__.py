"""Plans: programs that do something else each time that they run."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import asdict, dataclass, field
from typing import Any, Literal

HOUR_MS = 3_600_000
CALLS = ("step", "read", "child", "callback")
"""The kinds of action that leave a receipt in the ledger."""

Moment = Literal["before", "after", "seen", "undo", "done"]
Trouble = Literal["refuse", "decline", "reset", "lost", "hang", "late", "unstorable", "slow"]
"""What a call of a step does instead of returning at once.

| trouble | the call |
|---|---|
| `refuse`, `decline` | raises its `error`, or a `TerminalError`, without an effect |
| `reset` | acts, and raises its `error`, which does not show this |
| `lost` | acts unless it `is_lost_early`, and raises the error of a lost connection or status 504 |
| `hang` | acts, and times out |
| `late` | times out, and then acts and returns |
| `unstorable` | acts, and returns a value that cannot be stored |
| `slow` | acts, and returns half a second later |
"""
REFUSALS = ("402", "404", "429", "own", "skip")
"""The errors that say that a call has had no effect: HTTP statuses, a class of the app, and `NotExecuted`."""
SUSPICIONS = ("409", "500", "502", "503", "bug", "unique", "")
"""The errors that leave this unclear: HTTP statuses, a built-in error, a unique violation, and a failure to connect."""
FAILURES = ("error", "timeout", "unstorable", "unknown")
"""The values of a step that has raised an exception in its role."""


@dataclass
class Action:
    """Something that a role does. Its copies in other variants have the same id. Its *subject* is `ID|ARGUMENT`.

    | kind | does | value |
    |---|---|---|
    | `step`, `read`, `child` | a step, a read-only one, or one in a child | the receipt, or one of `FAILURES` |
    | `callback` | hands out a URL in a step, and waits for it | the receipt, and the posted body |
    | `question`, `approval` | asks about its subject, or publishes it and then asks | the subject that the client saw |
    | `expiry` | waits for a signal that is never sent, until its deadline | |
    | `publish`, `label`, `output` | shows its subject | |
    | `race` | waits for the first of `durations`, where 0 is a signal that is never sent | the winner's index |
    | `gather`, `exchange` | runs `branches` at once; `exchange` runs the first in `helper` | their values |
    | `pool` | dispatches each of `branches` to a free member of `helper` | their values |
    | `try` | runs the first of `branches`, and the second in a `finally` block | their values |
    | `raise` | raises an exception the first time | |

    Attributes:
        dependent: Its request contains the key of the last receipt that its task got from a step.
        bound: In Python, the request is in the function's receiver instead of its arguments.
        crash: Its process is killed once: before or after the effect, or in the compensation.
        troubles: So many of its first calls have the `trouble`.
        repeats: After an error or a timeout, its role makes an equal call, so many times at most.
        undo_errors: So many of its first compensations raise an exception instead of acting.
        drawn: Its key comes from its request and `ctx.uuid()`, and not from `idempotency_key()`.
        limited: It needs the only permit of its plan.
        timeout_ms: The deadline of a question or an `expiry`.
        detour: What the helper of an `exchange` runs the first time instead, before it raises an exception.
        halt: Where it waits for a kill of the agent. Only the Python interpreter supports this and `traced`.
        uncaught: Its role lets its exception escape. Only the Python interpreter supports this.
        traced: Its lookups are noted. A read has another key in each process.
    """

    kind: str
    id: int
    argument: int = 1
    name: str = ""
    function: str = ""
    recovery: str = ""
    reversible: bool = False
    dependent: bool = False
    bound: bool = False
    crash: Literal["before", "after", "undo"] | None = None
    halt: Moment | None = None
    traced: bool = False
    uncaught: bool = False
    durations: list[int] = field(default_factory=list)
    branches: list[list[Action]] = field(default_factory=list)
    trouble: Trouble | None = None
    error: str = ""
    is_lost_early: bool = False
    troubles: int = 0
    retries: int = 0
    repeats: int = 0
    backoff_ms: int = 0
    undo_errors: int = 0
    drawn: bool = False
    limited: bool = False
    timeout_ms: int = 0
    detour: list[Action] = field(default_factory=list)

    @property
    def may_time_out(self) -> bool:
        """On a busy machine, any call of such a step may."""
        return self.trouble in ("hang", "late")

    @property
    def is_suspect(self) -> bool:
        """Whether its errors leave unclear what it has done."""
        return self.trouble in ("refuse", "reset") and self.error in SUSPICIONS and self.kind != "read"

    @property
    def calls(self) -> int:
        """How often its policy and its role try it at most."""
        return (self.retries + 1) * (self.repeats + 1)

    @property
    def may_fail(self) -> bool:
        """Whether its trouble can outlast its retries."""
        if self.trouble in ("refuse", "reset", "lost"):
            return self.troubles >= self.calls
        return self.trouble not in (None, "slow")


@dataclass
class Round:
    """Its n-th execution takes the n-th variant, or the last. A checkpoint `saves` its start, or also that choice."""

    variants: list[list[Action]]
    saves: Literal["nothing", "start", "choice"] = "start"


@dataclass
class Plan:
    """What one session and its client do.

    Attributes:
        shape: `main` is alone, or has a deterministic helper, a nondeterministic one ("duo"), or a pool.
        mode: With "replay", all roles are deterministic. A "patient" plan is one that needs no pause or report, and
            its claim timeout is an hour. In a "divergent" one, `main` has `on_divergence="rollback"`. The others name
            their `on_orphan`.
        operation: What the client does once, at the first event of the kind `trigger`, or else at the end.
        response: What the operator does about a discrepancy. With "repair", they undo the call as the hint suggests,
            and resume. With "tell", they also pass that on to `resume`.
        seed: For the client's further choices.
        repaired: The id of the step that gets a result in a rewind, or whose failure pauses the session. It has its own name.
    """

    rounds: list[Round]
    shape: Literal["solo", "pair", "duo", "pool"] = "solo"
    mode: Literal["replay", "patient", "report", "pause", "divergent"] = "report"
    ending: Literal["return", "fail"] = "return"
    operation: str = ""
    trigger: str = ""
    response: Literal["resume", "repair", "tell", "cancel"] = "resume"
    seed: int = 0
    repaired: int = 0

    @property
    def is_fragile(self) -> bool:
        """With an uncaught failure, its roles have one restart. Any failure may then pause it."""
        return any(action.uncaught for action in self.actions())

    @property
    def is_pipelined(self) -> bool:
        """Half of the deterministic plans use pipelined commit."""
        return self.mode == "replay" and self.seed % 2 == 1 and not self.is_fragile

    @property
    def workflow(self) -> str:
        """The workflow that runs it."""
        return f"{self.shape}-{self.mode}" + "-pipelined" * self.is_pipelined + "-fragile" * self.is_fragile

    @property
    def main(self) -> str:
        """The name of its first role."""
        return self.workflow if self.shape == "solo" else "main"

    def actions(self) -> Iterator[Action]:
        """Yields the actions of all variants and detours."""
        for round in self.rounds:
            for variant in round.variants:
                for action in walk(variant):
                    yield from (action, *action.detour)

    def to_json(self) -> dict[str, Any]:
        """Omits the empty fields."""
        return asdict(self, dict_factory=lambda fields: {name: value for name, value in fields if value})


def walk(actions: list[Action]) -> Iterator[Action]:
    """Yields the actions, including the nested ones, but no detour."""
    for action in actions:
        yield action
        for branch in action.branches:
            yield from walk(branch)
