"""Programs of two roles with concurrent tasks, in which later calls depend on a step whose first result is wrong."""

from __future__ import annotations

from dataclasses import dataclass

from ..dice import Dice

Values = list[int | None]
"""The result of each call so far, by its id."""

_WEIGHTS = {"read": 20, "book": 14, "hold": 3, "label": 6, "mail": 2, "child": 2, "signoff": 7, "ask": 2, "approve": 2, "sleep": 2}
_SOURCES = ("read", "ask", "approve")
SUSPECT = "suspect"
"""The name of the step that is repaired. Any other step is named after its kind, so equal calls occur in several places."""


@dataclass
class Call:
    """One call of a role.

    | kind | is |
    |---|---|
    | `read` | a read-only step |
    | `book` | a step with a compensation, which its provider knows by its idempotency key |
    | `hold` | the same, known by a `ctx.uuid()` that is drawn at the start of its block |
    | `mail`, `child` | a step without a compensation, and a child session that runs one |
    | `signoff` | a child session that mails an `offer` with a link, waits for the click, and makes a `payment` |
    | `ask`, `approve` | a wait for a signal, with and without `about=` |
    | `label`, `sleep` | sets the label of its account, and waits a millisecond |

    Attributes:
        argument: The call whose result it passes.
        condition: It is made only if this call's result is odd.
    """

    id: int
    kind: str
    name: str
    account: int
    argument: int | None
    condition: int | None


@dataclass
class Block:
    """Concurrent tasks of one role. They use different accounts, so a program has one outcome.

    Attributes:
        reversed_by: Each task makes its calls in reverse if this call's result is odd.
        checkpoints: The roles that save a checkpoint after it.
    """

    role: str
    tasks: list[list[Call]]
    reversed_by: int | None
    checkpoints: list[str]


@dataclass
class Program:
    """A program, and what its operator and its provider do.

    Attributes:
        is_supplied: The operator gives the wrong step its result. Otherwise the step runs again.
        patience: The operator repairs once this many requests have followed the wrong one, or else at the program's end.
        crash: Which request after the repair kills its worker, and whether it takes effect first.
    """

    blocks: list[Block]
    size: int
    wrong: int
    is_supplied: bool
    patience: int | None
    crash: tuple[int, bool] | None

    @property
    def wrong_block(self) -> int:
        """The index of the block with the wrong step."""
        return next(at for at, block in enumerate(self.blocks) if any(it.id == self.wrong for task in block.tasks for it in task))

    @property
    def needs_more_checkpoints(self) -> bool:
        """Whether a role saves more checkpoints than the one that a repair passes by default."""
        saves = [role for block in self.blocks for role in block.checkpoints]
        return len(saves) > len(set(saves))


class Writer(Dice):
    """Generates the program of a seed."""

    def program(self) -> Program:
        """A program with two to five blocks."""
        while True:
            blocks = self._blocks()
            calls = [call for block in blocks for task in block.tasks for call in task]
            if steps := [it for it in calls if it.kind in ("read", "book", "hold") and it.condition is None]:
                break
        wrong = self._pick(*steps[:3])
        wrong.name = SUSPECT
        patience = self._random.randrange(4) if self._chance(0.3) else None
        crash = (self._random.randint(1, 4), self._chance(0.5)) if self._chance(0.3) else None
        return Program(blocks, len(calls), wrong.id, wrong.kind == "read" and self._chance(0.8), patience, crash)

    def _blocks(self) -> list[Block]:
        blocks: list[Block] = []
        sources: list[int] = []
        self._last_id, density = -1, self._pick(0, 0.3, 0.6)
        for _ in range(self._random.randint(2, 5)):
            role, accounts = self._pick("main", "helper"), self._pick([0], [1], [0, 1])
            reversed_by = self._source(sources, 0.3)
            tasks = [self._task(account, sources) for account in accounts]
            sources += [call.id for task in tasks for call in task if call.kind in _SOURCES]
            blocks.append(Block(role, tasks, reversed_by, [it for it in sorted({"main", role}) if self._chance(density)]))
        return blocks

    def _task(self, account: int, earlier: list[int]) -> list[Call]:
        calls: list[Call] = []
        for kind in self._kinds(_WEIGHTS, 1, 3):
            id, sources = self._id(), earlier + [it.id for it in calls if it.kind in _SOURCES]
            name = f"{kind}-{id}" if kind in ("ask", "approve") else kind
            calls.append(Call(id, kind, name, account, self._source(sources, 0.5), self._source(sources, 0.3)))
        return calls

    def _source(self, sources: list[int], probability: float) -> int | None:
        return self._random.choice(sources) if sources and self._chance(probability) else None
