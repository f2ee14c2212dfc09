"""Defines the state of one pass of `rekindle check` over a role's code, and the call frames that hold its functions' variables."""

from __future__ import annotations

import ast
import builtins
import time
from collections.abc import Callable, Hashable, Iterable, Mapping
from dataclasses import dataclass, field
from typing import Any, NamedTuple

from .comparisons import Comparisons
from .findings import CannotFollow, Finding, Place
from .machine import Machine
from .paths import Graph, Path
from .scripts import Interleaving
from .sources import Function
from .values import UNKNOWN, Value, lift, shared

_MAX_STEPS = 100_000

Outcomes = list[tuple[Path, Value]]
Body = Callable[[Outcomes], list[Path]]
"""Runs a loop's body for paths that each have a member, and returns those that continue."""


@dataclass
class Walk:
    """One pass over the code of a role or a family."""

    role: str
    entry: Place
    machines: list[Machine]
    comparisons: Comparisons
    deadline: float
    is_ordered: bool
    """False for the pass that tracks no position, and so finds only names that the role never uses."""
    machine: Machine = field(init=False)
    """Of the member that is being walked."""
    graph: Graph = field(default_factory=Graph)
    mistakes: list[Finding] = field(default_factory=list)
    """Those that do not depend on the position."""
    hazards: list[Finding] = field(default_factory=list)
    """Code that follows the protocol, but does not recover well."""
    sent: set[str] = field(default_factory=set)
    final_waits: list[Place] = field(default_factory=list)
    """One entry each time that an on-demand role waits after its last message."""
    after_final_waits: dict[Place, Place] = field(default_factory=dict)
    """The statements that follow such a wait, each with the wait."""
    reached: set[Place] = field(default_factory=set)
    """The statements that some path has reached."""
    has_doubts: bool = False
    messages: int = 0
    """How many calls that send or receive have been walked."""
    steps: int = 0
    interleaving: Interleaving | None = None
    """Set for the pass that tries all orders of the tasks."""

    @property
    def is_in_task(self) -> bool:
        """Whether messages go to the script of a task."""
        return self.interleaving is not None and self.interleaving.events is not None

    def require_no_tasks(self, path: Path, place: Place, action: str) -> None:
        """Stops the walk at something that the scripts of tasks cannot express."""
        if self.is_in_task or any(task.options() for task in path.tasks):
            self.lose(place, f"it {action} while tasks send or receive")

    def spend(self, steps: int) -> None:
        """Counts work, and stops a walk that takes too much."""
        self.steps += steps
        if self.steps > _MAX_STEPS or time.thread_time() > self.deadline:
            raise CannotFollow(Finding(self.entry, "it has too many paths"))

    def lose(self, place: Place, reason: str) -> None:
        """Stops an ordered walk at code that may send or receive unseen."""
        if self.is_ordered:
            raise CannotFollow(Finding(place, reason))

    def doubt(self, path: Path, place: Place, reason: str) -> Path:
        """Continues on an assumption. If that leads to a violation, the role is not followed."""
        if self.is_in_task:
            self.lose(place, reason)
        self.has_doubts = True
        return path if path.doubt or not self.is_ordered else path._replace(doubt=Finding(place, reason))


class Raised(NamedTuple):
    """A path with an exception."""

    path: Path
    cls: type | None = None
    is_deliberate: bool = False
    """The code asks for it, as with `raise`. Otherwise the walk only assumes that an operation may fail."""


@dataclass
class Exits:
    """The paths that have left a block early."""

    raises: list[Raised] = field(default_factory=list)
    returns: list[tuple[Path, Value, Place]] = field(default_factory=list)
    breaks: list[Path] = field(default_factory=list)
    continues: list[Path] = field(default_factory=list)


@dataclass
class Frame:
    """One call of a function, or a comprehension in it."""

    walk: Walk
    function: Function
    scope: tuple[Place, ...]
    """Identifies its variables."""
    locals: frozenset[str]
    outer: Frame | Mapping[str, Any]
    """The enclosing function if the walk has passed the definition, or else the real closure and globals."""
    callers: tuple[tuple[Place, Function], ...] = ()
    """Each call of a helper that is in progress."""
    exits: Exits = field(default_factory=Exits)
    on_yield: Body | None = None

    @property
    def package(self) -> str | None:
        """The package that relative imports start from."""
        return self.outer.package if isinstance(self.outer, Frame) else self.outer.get("__package__")

    @property
    def end(self) -> Place:
        """Where the function returns without a `return`."""
        last = self.function.body[-1]
        return Place(self.function.module.file, last.end_lineno or last.lineno, last.end_col_offset or 0)

    def place(self, node: ast.expr | ast.stmt | ast.pattern) -> Place:
        """The position of a node of this function."""
        return Place(self.function.module.file, node.lineno, node.col_offset)

    def read(self, path: Path, name: str) -> Value:
        """The value of a variable."""
        if name in self.locals:
            if self.walk.interleaving and self.walk.is_in_task and (self.scope, name) in path.variables:
                self.walk.interleaving.captured.add((self.scope, name))
            return path.variables.get((self.scope, name), UNKNOWN)
        if isinstance(self.outer, Frame):
            return self.outer.read(path, name)
        names = self.outer if name in self.outer else vars(builtins)
        return self.constant(name, names[name]) if name in names else UNKNOWN

    def constant(self, name: str, value: Any) -> Value:
        """The value that a global or an attribute has after the import, unless the code may change it."""
        module = self.function.module
        if name in module.volatile:
            return UNKNOWN
        return lift(value, type(value) in (list, set, dict) and name not in module.changed)

    def write(self, path: Path, name: str, value: Value) -> Path:
        """Assigns a variable."""
        if name not in self.locals and isinstance(self.outer, Frame):
            return self.outer.write(path, name, value)
        if name in self.function.volatile:
            self.release(self.function.node, [value], f"it stores the context in `{name}`")
            return path
        if path.tasks and self.walk.interleaving and (self.scope, name) in self.walk.interleaving.captured:
            self.walk.lose(self.place(self.function.node), f"it assigns `{name}`, which a running task reads")
        return store(path, self.scope, name, shared(value) if name in self.function.changed else value)

    def release(self, node: ast.expr | ast.stmt | ast.pattern, values: Iterable[Value], reason: str = "") -> Value:
        """Stops tracking values, and returns `UNKNOWN`. The role is lost if one of them can send or receive."""
        if any(value.can_talk() for value in values):
            self.walk.lose(self.place(node), reason or "it keeps the context in a value that the check cannot track")
        return UNKNOWN

    def may_raise(self, path: Path, cls: type | None = None, is_deliberate: bool = False) -> None:
        """Adds a path on which the current operation raises."""
        self.exits.raises.append(Raised(path, cls, is_deliberate))

    def leave(self, path: Path) -> Path:
        """Drops the frame's variables."""
        return path._replace(variables={key: it for key, it in path.variables.items() if key[0] != self.scope})


@dataclass(frozen=True)
class Closure(Value):
    """A function that the role's code defines."""

    function: Function
    scope: tuple[Place, ...]
    defaults: tuple[tuple[str, Value], ...]
    is_talking: bool
    frame: Frame = field(compare=False)

    def can_talk(self) -> bool:
        return self.is_talking


def store(path: Path, scope: Hashable, name: str, value: Value) -> Path:
    """Sets a variable of a frame, or an attribute of an instance."""
    variables = {**path.variables, (scope, name): value}
    if value is UNKNOWN:
        del variables[scope, name]
    return path._replace(variables=variables)
