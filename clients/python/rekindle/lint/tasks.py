"""Explores all orders in which a role's asyncio tasks can send and receive, so that `rekindle check` finds violations and deadlocks.

Starting a task only records its script. The scripts run when the role itself sends, receives, waits for them or
returns, and each state that they can reach becomes a path. One order that fits the protocol is therefore enough.
"""

from __future__ import annotations

from collections.abc import Callable, Hashable, Iterable, Iterator

from ..errors import Timeout
from .findings import Finding, Place
from .frames import Frame, Outcomes
from .machine import CRASH
from .messages import Exchange
from .paths import Graph, Path
from .scripts import Event, Interleaving, Script, Task
from .values import UNKNOWN, Call, Claim, Pending, Value, awaited, text_of


def start(frame: Frame, place: Place, path: Path, mode: Interleaving, run: Callable[[Path], Outcomes]) -> Outcomes:
    """Records the script of the code that `run` walks. There is one outcome for each result that it may have."""
    walk, earlier = frame.walk, len(frame.exits.raises)
    outer, graph = walk.graph, Graph()
    events: dict[int, Event] = {}
    walk.graph, mode.events = graph, events
    first = graph.add([])
    outcomes = run(path._replace(point=first, tasks=()))
    walk.graph, mode.events = outer, None
    failures = {it.path.point for it in frame.exits.raises[earlier:] if it.is_deliberate and it.cls is not Timeout}
    del frame.exits.raises[earlier:]

    states = {point: state for state, point in enumerate([first, *events])}
    spans = [graph.span(point, events) for point in states]
    edges = tuple(tuple((events[point], states[point]) for point in following) for _, following in spans)

    def states_before(points: set[int]) -> frozenset[int]:
        return frozenset(state for state, (silent, _) in enumerate(spans) if not points.isdisjoint(silent))

    results: dict[Value, set[int]] = {}
    for after, value in outcomes:
        results.setdefault(awaited(value), set()).add(after.point)
    if any(result.can_talk() for result in results):
        walk.lose(place, "a task returns the context")
    returns = states_before({after.point for after, _ in outcomes})
    script = Script(place, edges, returns, states_before(failures | graph.ends))
    tasks = tuple(task._replace(copies=task.copies | {0}) if task.script == script else task for task in path.tasks)
    path = path._replace(tasks=tasks if script in _scripts(path) else (*tasks, Task(script)))
    claims = {result: Claim(script, states_before(points)) for result, points in (results or {UNKNOWN: set()}).items()}
    return [(path, Pending(result, (claim,))) for result, claim in claims.items()]


def claims_of(value: Value) -> tuple[Claim, ...]:
    """The tasks that have returned once a value has been awaited."""
    return value.claims if isinstance(value, Pending) else ()


def collected(frame: Frame, place: Place, before: Path, members: Iterable[Value]) -> tuple[Claim, ...]:
    """The tasks among the members of a comprehension, with all their copies."""
    scripts = dict.fromkeys(claim.script for member in members for claim in claims_of(member))
    if not _scripts(before).isdisjoint(scripts):
        frame.walk.lose(place, "it selects among running tasks")
    return tuple(map(Claim, scripts))


def join(frame: Frame, before: Path, path: Path, claims: Iterable[Claim]) -> list[Path]:
    """Waits for tasks. Those that were running on `before` may have been cancelled, and so need not be able to return."""
    goals = {
        at: claim.states
        for claim in claims
        for at, task in enumerate(path.tasks)
        if task.script == claim.script and (claim.states is None or not task.copies)
    }
    if not goals:
        return [path]
    frame.may_raise(path)
    states = progress(frame, path)
    if any(it.tasks[at].state in it.tasks[at].script.raises for it in states for at in goals):
        frame.may_raise(path, is_deliberate=True)
    finished = [it for it in states if all(it.tasks[at].state in it.tasks[at].script.returns for at in goals)]
    if not finished:
        _report_deadlock(frame, before, states, list(goals))
    joined: dict[Hashable, Path] = {}
    for state in finished:
        if all(goal is None or state.tasks[at].state in goal for at, goal in goals.items()):
            after = state._replace(tasks=tuple(task for at, task in enumerate(state.tasks) if at not in goals))
            joined[after.position] = after
    return list(joined.values())


def progress(frame: Frame, path: Path) -> list[Path]:
    """All states that the running tasks can reach by themselves, the furthest first."""
    if not path.tasks:
        return [path]
    states, seen = [path], {path.position}
    for state in states:
        for at in range(len(state.tasks)):
            for after in _steps(frame, state, at):
                if after.position not in seen:
                    seen.add(after.position)
                    states.append(after)
    return [it._replace(may_be_late=frame.walk.machine.has_fallback(it.cursor)) for it in reversed(states)]


def abandon(frame: Frame, path: Path) -> None:
    """Notes the sends that are left when the role returns. Such a send is a mistake if no order has allowed it."""
    for task in path.tasks:
        for event, _ in task.options():
            if event.sender is None:
                frame.walk.graph.violate(path, _finding(event, "never allows that while the task runs"))


def _scripts(path: Path) -> set[Hashable]:
    return {task.script for task in path.tasks}


def _steps(frame: Frame, path: Path, at: int) -> Iterator[Path]:
    for event, task in path.tasks[at].options():
        place = event.action.place
        for cursor in Exchange(frame, place, Call(UNKNOWN)).after_event(path.cursor, event):
            tasks = (*path.tasks[:at], task, *path.tasks[at + 1 :])
            after = path._replace(tasks=tasks, has_seen_crash=path.has_seen_crash or text_of(event.label) == CRASH)
            yield frame.walk.graph.advance(after, place, cursor)


def _report_deadlock(frame: Frame, before: Path, states: list[Path], awaited_tasks: list[int]) -> None:
    graph, machine, origin = frame.walk.graph, frame.walk.machine, states[-1]
    is_endless = len(states) > 1 and not all(origin.tasks[at].script.returns for at in awaited_tasks)
    if not is_endless and not any(it.may_be_late or machine.may_rest(it.cursor) for it in states):
        for path, at in ((path, at) for path in states for at in awaited_tasks):
            script, state, _ = path.tasks[at]
            if script.edges[state] and state not in script.returns and not any(_steps(frame, path, at)):
                event, _ = script.edges[state][0]
                finding = _finding(event, f"requires it to {machine.expected(path.cursor)}")
                graph.violate(path, finding, is_written=script not in _scripts(before))
                return
    graph.end(origin)


def _finding(event: Event, problem: str) -> Finding:
    return event.action._replace(message=f"{event.action.message}the protocol {problem}")
