"""Records the lint's paths through a role's code as a graph, and decides whether a protocol violation on some of them is a mistake.

The walk takes both sides of each condition that it cannot evaluate, so many of its paths never happen. A violation
therefore counts only if every path through some statement, or through some branch of the protocol, leads to one.
"""

from __future__ import annotations

from collections.abc import Callable, Container, Hashable, Iterable
from typing import NamedTuple

from .findings import CannotFollow, Finding, Place
from .machine import Cursor, Move
from .scripts import Task
from .values import Value


class Path(NamedTuple):
    """The state at the end of one path."""

    point: int
    """In the graph."""
    cursor: Cursor
    variables: dict[tuple[Hashable, str], Value]
    """By scope and name. A missing one is unknown. Paths share this dictionary, so it is never changed."""
    doubt: Finding | None = None
    """Why the role may be elsewhere than at `cursor`."""
    has_seen_crash: bool = False
    may_be_late: bool = False
    """It has waited since its last message, so that the runtime may have taken a branch for it."""
    tasks: tuple[Task, ...] = ()
    """Only in a walk that tries all orders."""

    @property
    def position(self) -> Hashable:
        """The state without the variables."""
        return self.cursor, self.doubt, self.has_seen_crash, self.may_be_late, self.tasks


class Branch(NamedTuple):
    """A message that a member receives in some state."""

    member: str
    move: Move


class Graph:
    """Points are numbered in the order of the walk. A mark is a statement's `Place`, a `Branch` or a member's name."""

    def __init__(self) -> None:
        self._before: list[list[int]] = []
        self._after: list[list[int]] = []
        self._marks: dict[Hashable, list[int]] = {}
        self._messages: set[int] = set()
        self.ends: set[int] = set()
        self._violations: dict[int, Finding] = {}
        self._passed: set[Place] = set()
        self._unwritten: set[Place] = set()
        self._doubt: Finding | None = None
        self._departures: dict[Cursor, dict[int, Place]] = {}
        """The points of the actions that start at each position."""
        self._checkpoints: dict[Cursor, set[int]] = {}

    def add(self, before: Iterable[int], mark: Hashable = None) -> int:
        """Adds a point that follows others."""
        point = len(self._before)
        self._before.append([])
        self._after.append([])
        for earlier in before:
            self.link(earlier, point)
        if mark is not None:
            self._marks.setdefault(mark, []).append(point)
        return point

    def link(self, earlier: int, later: int) -> None:
        """Adds an edge."""
        self._before[later].append(earlier)
        self._after[earlier].append(later)

    def span(self, start: int, stops: Container[int]) -> tuple[set[int], list[int]]:
        """The points that follow `start` before any of `stops`, and the stops that come next."""
        reached = _reach([start], self._after, stops)
        return {start, *(it for it in reached if it not in stops)}, [it for it in reached if it in stops]

    def advance(self, path: Path, place: Place, cursor: Cursor, branch: Branch | None = None) -> Path:
        """Extends a path by an action that the protocol allows."""
        point = self.add([path.point], branch)
        self._messages.add(point)
        self._passed.add(place)
        self._departures.setdefault(path.cursor, {})[point] = place
        return path._replace(point=point, cursor=cursor, may_be_late=False)

    def note_checkpoint(self, path: Path) -> None:
        """Notes a call of `ctx.checkpoint`."""
        self._checkpoints.setdefault(path.cursor, set()).add(path.point)

    def unsaved_loop(self, start: int, head: Cursor) -> Place | None:
        """The first action of a loop that follows `start`, if the role comes back to its head and never saves there."""
        own = set(_reach([start], self._after))
        departures = {point: place for point, place in self._departures.get(head, {}).items() if point in own}
        later = set(_reach(departures, self._after))
        is_saved = not self._checkpoints.get(head, set()).isdisjoint(later | departures.keys())
        return None if is_saved or later.isdisjoint(departures) else next(iter(departures.values()))

    def end(self, path: Path) -> None:
        """Notes that a path may end here without a violation."""
        self.ends.add(path.point)

    def violate(self, path: Path, finding: Finding, is_written: bool = True) -> None:
        """Ends a path with an action that the protocol forbids.

        Written code is taken to be reachable. The end of a function is not, because its branches may cover all cases.
        """
        if not is_written:
            self._unwritten.add(finding.place)
        self._violations[self.add([path.point])] = finding
        self._doubt = self._doubt or path.doubt

    def mistake(self, may_arrive: Callable[[Move], bool]) -> Finding | None:
        """Returns the first mistake. Later ones may only be its consequences.

        Raises:
            CannotFollow: There seems to be one, but the role's position was in doubt.
        """
        excused = self._passed | self._unwritten
        found = next((it for it in self._violations.values() if it.place not in excused), None)
        if found is None and self._violations:
            found = self._unavoidable(may_arrive)
        if found and self._doubt:
            raise CannotFollow(self._doubt)
        return found

    def _unavoidable(self, may_arrive: Callable[[Move], bool]) -> Finding | None:
        safe = self._safe_points()
        doomed = [(mark, points) for mark, points in self._marks.items() if safe.isdisjoint(points)]
        # Everything that leads only to a mistake is doomed too, and may also reach violations that never happen.
        for mark, points in reversed(doomed):
            if isinstance(mark, Branch) and not may_arrive(mark.move):
                continue
            reached = (self._violations.get(point) for point in _reach(points, self._after))
            found = min(filter(None, reached), key=lambda it: it.place in self._passed, default=None)
            if found is None:
                continue
            if isinstance(mark, Branch):
                return found._replace(message=f"after `{mark.move.label}` from `{mark.move.peer}`, {found.message}")
            if isinstance(mark, Place) and mark[:2] != found.place[:2]:
                return found._replace(message=f"after {mark.seen_from(found.place)}, {found.message}")
            return found
        return None

    def _safe_points(self) -> set[int]:
        """The points from which a path ends well, or exchanges messages forever."""
        endless = self._messages
        while True:
            safe = self.ends.union(_reach(self.ends | endless, self._before))
            if endless <= safe:
                return safe
            endless = endless & safe


def _reach(starts: Iterable[int], edges: list[list[int]], stops: Container[int] = ()) -> list[int]:
    """The points that are at least one edge away, nearest first."""
    found: dict[int, None] = {}
    queue = list(starts)
    for point in queue:
        for neighbour in edges[point]:
            if neighbour not in found:
                found[neighbour] = None
                if neighbour not in stops:
                    queue.append(neighbour)
    return list(found)
