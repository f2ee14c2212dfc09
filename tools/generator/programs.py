"""Generates programs. A program is JSON, which the app in `tools/generator-app/` runs.

They mix every kind of step, wait, child and branch of the runtime with exceptions, kills, pauses and cancellations. In
3 of 10, the first role can roll back, and its messages and arguments differ when it runs again.

Programs share the workers. A step that is to crash waits until a third of the running programs do so, and then its
process is killed with all its roles. Agents and nodes are not killed; the oracle does that. Programs with rollbacks
have no `after` branch and no external role.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import Any, Literal

from .dice import Dice

Ending = Literal["return", "fail", "cancel"]
Rollback = Literal["nondeterministic", "divergent"]


@dataclass
class Op:
    """An operation, with an id that is unique in its program and the program's children.

    Kinds without further fields: `draw` reads a UUID, a random number and the time; `output` emits the id and the
    token; `ask` waits for an external role, `signal` for a signal, and `request` replies to a request; `raise` raises an
    exception the first time; `halt` waits for the cancellation.

    Attributes:
        noisy: Its token is 1 the first time that `main` reaches it, then 2, and from then on 3. In a round it is the
            round's token. Any other operation has the token 0.
    """

    kind: str
    id: int
    noisy: bool = field(default=False, kw_only=True)


@dataclass
class Step(Op):
    """A step with one effect.

    Attributes:
        name: The step's key, which other steps share.
        recovery: The option that decides what follows an interruption.
        thread: The function is synchronous.
        errors: So many calls raise an exception before the effect.
        crash: The first call that gets so far kills its process, before or after the effect. With a lost request or
            reply, it raises `OutcomeUnknown` there instead.
        lookup_errors: So many lookups raise an exception.
        timeout: "hang": the first call never returns. "late": it has its effect after the timeout.
        catch: The role catches a timeout and a failed lookup. Otherwise the session pauses, and is resumed.
        limited: It waits for a limit of one step at a time in its program.
    """

    name: str
    recovery: Literal["none", "idempotent", "lookup"]
    thread: bool = False
    compensate: bool = False
    attempts: int = 1
    backoff_ms: int = 0
    errors: int = 0
    crash: Literal["before", "after", "lost request", "lost reply"] | None = None
    lookup_errors: int = 0
    timeout: Literal["hang", "late"] | None = None
    catch: bool = True
    limited: bool = False


@dataclass
class Purchase(Op):
    """A step charges 100, and another ships a part. The role then updates the order, and a compensation refunds the rest.

    Attributes:
        holder: How the compensation reaches the shipped amount. The order is the step's `argument`, `keyword` or `result`,
            in a `partial` or `closure`, or the `receiver`. A `variable` is captured, and assigned again. A `loop` charges
            twice and captures its variable, which is 0 and then `shipped`; `default` binds it to a parameter instead.
        shipped: With 0, nothing changes.
    """

    holder: str
    shipped: int


@dataclass
class Booking(Op):
    """Two steps use an object that holds a connection, and the role is replayed between them.

    Attributes:
        memory: The private attribute in which the object notes that its connection is on a tenant: a `number`, a `token`
            or a `list`. With `data` it selects the tenant each time, and adds to a public total, which is the value.
    """

    memory: str


@dataclass
class Sleep(Op):
    """A timer. The longer ones evict the session."""

    ms: int


@dataclass
class Checkpoint(Op):
    """A checkpoint. A restored role either repeats the call, as at the head of a loop, or continues after it."""

    repeat: bool


@dataclass
class Tasks(Op):
    """`gather` waits for all branches. `race` waits for the first, and cancels the others."""

    branches: list[list[Op]]


@dataclass
class Round(Op):
    """The role that `kind` names runs `ops`. With `abandon` it never replies, so the runtime takes a branch.

    `helper` has an `on failure` branch, `timed` is the same role with an `after` branch, and `fragile` has a `crash`
    branch.
    """

    ops: list[Op]
    abandon: bool


@dataclass
class Program:
    """What one session does.

    Attributes:
        ops: The operations of the role `main`.
        setup: What `helper` does before its loop, unless it is restored.
        helper_checkpoint: Where in its loop `helper` calls `checkpoint`, without state.
        first_draw: The id of a UUID that `main` draws in its first line, also when it is restored.
        cancel_ms: When the client cancels the session, if that is its `ending`.
        rollback: The workflow in which `main` has `deterministic=False`, or `on_divergence="rollback"`.
    """

    ops: list[Op]
    ending: Ending = "return"
    setup: list[Op] = field(default_factory=list)
    helper_checkpoint: Literal["head", "tail"] | None = None
    first_draw: int | None = None
    cancel_ms: int = 0
    rollback: Rollback | None = None


@dataclass
class Child(Op):
    """A child session, with `name` as its key."""

    name: str
    program: Program


def generate(seed: int, basic: bool = False) -> Program:
    """Returns the same program for the same seed. A `basic` one uses only what release 0.2.0 has."""
    return _Generator(seed, basic).program()


def parse(data: dict[str, Any]) -> Program:
    """The inverse of `asdict`."""
    return Program(**{**data, "ops": list(map(_parse_op, data["ops"])), "setup": list(map(_parse_op, data["setup"]))})


def _parse_op(data: dict[str, Any]) -> Op:
    match data["kind"]:
        case "gather" | "race":
            return Tasks(**{**data, "branches": [list(map(_parse_op, branch)) for branch in data["branches"]]})
        case "helper" | "timed" | "fragile":
            return Round(**{**data, "ops": list(map(_parse_op, data["ops"]))})
        case "child":
            return Child(**{**data, "program": parse(data["program"])})
    leaves: dict[str, type[Op]] = {"step": Step, "purchase": Purchase, "booking": Booking, "sleep": Sleep, "checkpoint": Checkpoint}
    return leaves.get(data["kind"], Op)(**data)


def walk(ops: list[Op]) -> Iterator[Op]:
    """Yields the operations of one session, including the nested ones."""
    for op in ops:
        yield op
        for nested in op.branches if isinstance(op, Tasks) else [op.ops] if isinstance(op, Round) else []:
            yield from walk(nested)


class _Generator(Dice):
    def __init__(self, seed: int, basic: bool) -> None:
        super().__init__(seed)
        self._basic = basic
        self._omit_some(_MAIN)
        self._kills = self._random.choice([0, 0, 1, 2])
        self._rollback: Rollback | None = None if basic else self._pick(*[None] * 7, *_ROLLBACKS)
        if basic:
            self._omitted |= {"signal", "request"}
        if self._rollback:
            # A rollback drops an external role's answers. The model cannot tell which execution missed a deadline.
            self._omitted = self._omitted - {"helper", "raise"} | {"ask", "timed"}

    def program(self) -> Program:
        program = Program(self._ops(_MAIN, 3, 10), self._pick("return", "return", "fail", "cancel"))
        if any(op.kind in ("helper", "timed") for op in program.ops):
            program.setup = self._ops({"step": 3, "draw": 1}, 0, 2)
            program.helper_checkpoint = self._pick(None, "head", "head", "tail")
        program.first_draw = self._id() if self._chance(0.3) else None
        program.cancel_ms = self._pick(0, 30, 100, 300, 1000, 2000) if program.ending == "cancel" else 0
        program.rollback = self._rollback
        self._add_limits(program)
        if self._rollback:
            self._add_noise(program)
            return program
        for op in program.ops:
            if isinstance(op, Step):
                is_undone_late = op.timeout == "late" and op.compensate and op.attempts == 1
                op.catch = not ((op.lookup_errors >= op.attempts or is_undone_late) and self._chance(0.5))
        return program

    def _add_limits(self, program: Program) -> None:
        """The end of a round or of an attempt frees a permit while the step's code may still run."""
        if not self._basic and self._chance(0.2):
            for op in walk([op for op in program.ops if not isinstance(op, Round)]):
                if isinstance(op, Step) and not op.timeout:
                    op.limited = True

    def _add_noise(self, program: Program) -> None:
        for top in program.ops:
            # A replay compares only messages, so only those can diverge.
            if isinstance(top, Round) or self._rollback == "nondeterministic":
                for op in walk([top]):
                    op.noisy = isinstance(op, Step | Round | Child) or op.kind == "output"
                    op.noisy &= self._chance(0.8 if isinstance(op, Round) else 0.5)

    def _ops(self, weights: dict[str, int], least: int, most: int) -> list[Op]:
        chosen = self._kinds(weights, least, most)
        while chosen.count("raise") > _MAX_RAISES:
            chosen.remove("raise")
        return [self._op(kind) for kind in chosen]

    def _op(self, kind: str) -> Op:
        id = self._id()
        if kind == "step":
            return self._step(id)
        if kind == "sleep":
            return Sleep(kind, id, self._pick(1, 20, 500))
        if kind == "checkpoint":
            return Checkpoint(kind, id, self._chance(0.5))
        if kind in ("gather", "race"):
            weights = _BRANCH if kind == "gather" else {"step": 2, "sleep": 1}
            return Tasks(kind, id, [self._ops(weights, 1, 2) for _ in range(self._pick(2, 2, 3))])
        if kind in ("helper", "timed", "fragile"):
            return Round(kind, id, self._ops(_ROUND, 0, 3), self._chance(0.1 if self._rollback else 0.3))
        if kind == "child":
            return Child(kind, id, "child", Program(self._ops(_CHILD, 1, 3), self._pick("return", "return", "fail")))
        return Op(kind, id)

    def _step(self, id: int) -> Step:
        step = Step("step", id, self._pick("a", "a", "b"), self._pick("none", "idempotent", "lookup"))
        step.thread, step.compensate = self._chance(0.3), self._chance(0.5)
        step.attempts, step.backoff_ms = self._pick(1, 1, 3, 4), self._pick(0, 5, 5, 300)
        if self._kills and self._chance(0.4):
            self._kills -= 1
            step.crash = self._pick("before", "after", "after")
            step.lookup_errors = self._pick(0, 1, 1, 2) if step.recovery == "lookup" else 0
        elif self._chance(0.15):
            step.timeout = "late" if step.thread else "hang"
        elif self._chance(0.3):
            step.errors = self._pick(1, 2, 100)
        return step


_ROLLBACKS = ("nondeterministic", "nondeterministic", "divergent")
_MAX_RAISES = 3
_BRANCH = {"step": 6, "sleep": 2, "draw": 1, "child": 1}
_ROUND = {"step": 8, "sleep": 1, "draw": 2, "raise": 1}
_CHILD = {"step": 6, "sleep": 1, "draw": 1, "checkpoint": 2, "raise": 1}
_MAIN = {
    "step": 12,
    "checkpoint": 8,
    "draw": 3,
    "sleep": 3,
    "raise": 3,
    "output": 2,
    "ask": 1,
    "signal": 2,
    "request": 1,
    "gather": 2,
    "race": 2,
    "child": 1,
    "helper": 4,
    "timed": 1,
    "fragile": 1,
}
