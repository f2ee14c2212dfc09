"""Merges the paths that the lint follows through a role's code, to keep their number finite and small. Forgetting a value only adds paths,
so it causes no false alarm.
"""

from __future__ import annotations

from collections.abc import Callable, Hashable

from .findings import Place
from .frames import Frame, Walk
from .paths import Path
from .values import Known, Opaque, Received, Value

_MAX_PATHS_PER_POSITION = 32


def merge(frame: Frame, paths: list[Path], statement: Place) -> list[Path]:
    """Moves paths to the start of a statement, and unites those that differ only in dead variables."""
    frame.walk.spend(len(paths))
    last_reads = frame.function.last_reads
    positions: dict[Hashable, dict[Hashable, list[Path]]] = {}
    for path in paths:
        live = {
            (scope, name): value
            for (scope, name), value in path.variables.items()
            if scope != frame.scope or last_reads.get(name, 0) >= statement.line or value.can_talk()
        }
        alike = positions.setdefault(path.position, {})
        alike.setdefault(frozenset(live.items()), []).append(path._replace(variables=live))
    merged = []
    for alike in positions.values():
        groups = _coarsen(alike) if len(alike) > _MAX_PATHS_PER_POSITION else alike
        for group in groups.values():
            point = frame.walk.graph.add({path.point for path in group}, statement)
            merged.append(_common(group)._replace(point=point))
    return merged


def repeat(walk: Walk, paths: list[Path], iteration: Callable[[list[Path]], list[Path]]) -> None:
    """Runs a loop's iteration until no new state reaches the head of the loop."""
    heads: dict[Hashable, Path] = {}
    while paths:
        walk.spend(len(paths))
        fresh: dict[Hashable, Path] = {}
        for path in paths:
            key = path.position, _selected(path, _steers)
            head = heads.get(key)
            if head is not None and head.variables.items() <= path.variables.items():
                walk.graph.link(path.point, head.point)
                continue
            before = [path.point, fresh[key].point] if key in fresh else [path.point]
            heads[key] = fresh[key] = _common([path, head or path])._replace(point=walk.graph.add(before))
        paths = iteration(list(fresh.values()))


def _coarsen(alike: dict[Hashable, list[Path]]) -> dict[Hashable, list[Path]]:
    groups: dict[Hashable, list[Path]] = {}
    for group in alike.values():
        key = _selected(group[0], lambda value: value.can_talk() or isinstance(value, Received))
        groups.setdefault(key, []).extend(group)
    return groups


def _steers(value: Value) -> bool:
    """Whether a value comes from a small set, like a flag or a label, so that a loop can keep it."""
    if isinstance(value, Known):
        return not value.is_computed and type(value.value) not in (int, float, range)
    return isinstance(value, Received | Opaque) or value.can_talk()


def _selected(path: Path, is_kept: Callable[[Value], bool]) -> Hashable:
    return frozenset(item for item in path.variables.items() if is_kept(item[1]))


def _common(paths: list[Path]) -> Path:
    first, *others = paths
    same = (item for item in first.variables.items() if all(item in other.variables.items() for other in others))
    return first._replace(variables=dict(same)) if others else first
