"""Which commands of `.ci/suites.toml` a run includes."""

import tomllib
from dataclasses import dataclass
from pathlib import Path

ROTATIONS = 4
_PART = "{part}"


@dataclass(frozen=True)
class Suite:
    """An entry of the table, which describes the fields."""

    name: str
    seconds: int
    smoke: str
    rest: str = ""
    turn: int | None = None
    beside: bool = False

    def __post_init__(self) -> None:
        needs_turn = bool(self.rest) and _PART not in self.rest
        if self.turn not in (range(1, ROTATIONS + 1) if needs_turn else [None]):
            raise ValueError(f"`{self.name}` needs either `{_PART}` in `rest`, or a `turn` from 1 to {ROTATIONS}")


@dataclass(frozen=True)
class Selection:
    """The stages of one suite in one run, by name, and a description of what they leave out."""

    stages: dict[str, str]
    left_out: str = ""


def load(table: Path) -> list[Suite]:
    """The suites in their order."""
    return [Suite(name, **fields) for name, fields in tomllib.loads(table.read_text()).items()]


def rotation_of(commits: int) -> int:
    """The rotation for a history of this length. Consecutive commits take turns."""
    return commits % ROTATIONS + 1


def select(suite: Suite, rotation: int | None) -> Selection:
    """What a rotation runs of a suite. Without a rotation, that is all of it."""
    if rotation in (None, suite.turn) or not suite.rest:
        return Selection({suite.name: suite.rest.replace(_PART, "1/1") or suite.smoke})
    smoke = {f"{suite.name} (smoke)": suite.smoke}
    if suite.turn is not None:
        return Selection(smoke, f"all but the smoke test, about {suite.seconds} s; rotation {suite.turn} runs it")
    part = f"{rotation}/{ROTATIONS}"
    seconds = suite.seconds * (ROTATIONS - 1) // ROTATIONS
    return Selection(
        smoke | {f"{suite.name} {part}": suite.rest.replace(_PART, part)},
        f"the other {ROTATIONS - 1} parts, about {seconds} s",
    )
