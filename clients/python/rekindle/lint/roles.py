"""Checks the code of each of an app's roles against its protocol without running it, and combines the findings into verdicts."""

from __future__ import annotations

import contextlib
import inspect
import math
from collections.abc import Callable
from dataclasses import dataclass, field, replace

from ..app import App
from ..errors import summary
from ..roles import Role
from . import calls, functions, sources, tasks
from .comparisons import Comparisons
from .findings import CannotFollow, Finding, Place
from .frames import Frame, Walk
from .machine import CRASH, Cursor, Machine, Move, Network, family_of
from .paths import Graph, Path
from .scripts import Interleaving
from .values import CONTEXT, UNKNOWN, Call, lift

_FIRST_MEMBERS = 3


@dataclass
class Verdict:
    """The result for one role or family. In a workflow, its name is `WORKFLOW.ROLE`."""

    role: str
    warnings: list[Finding] = field(default_factory=list)
    obstacle: Finding | None = None
    """Why the order of its messages was not checked."""


def own_roles(app: App) -> dict[str, list[Role]]:
    """The roles that the user has written against a protocol, by workflow."""
    workflows = {name: workflow for name, workflow in {"": app, **app.workflows}.items() if not workflow.is_plain}
    roles = {
        name: [it for it in own.roles.values() if not sources.is_sdk(it.source)] for name, own in workflows.items()
    }
    return {name: own for name, own in roles.items() if own}


def check(app: App, networks: dict[str, Network], deadline: float = math.inf) -> list[Verdict]:
    """Checks every role that has code. Those that are unfinished at `deadline`, a CPU time, are not followed."""
    comparisons = Comparisons()
    vocabulary = {CRASH}
    checks: list[tuple[_RoleCheck, list[str]]] = []
    for workflow, roles in own_roles(app).items():
        for network in (networks[workflow], *networks[workflow].get("older", ())):
            vocabulary.update(role["name"] for role in network["roles"])
            vocabulary.update(label for role in network["roles"] for node in _shape(role["nodes"]) for label in node)
            peers: dict[str, _RoleCheck] = {}
            for role in roles:
                if machines := _members(network, role.name):
                    name = f"{workflow}.{role.name}" if workflow else role.name
                    peers[role.name] = _RoleCheck(role, Walk(name, _entry(role), machines, comparisons, deadline, True))
            for own in peers.values():
                own.follow()
            for own in peers.values():
                own.judge(peers)
            off = [patch for patch, is_on in network.get("patches", {}).items() if not is_on]
            checks += [(own, off) for own in peers.values()]
    tests = list(comparisons.mistakes(vocabulary))
    verdicts: dict[str, Verdict] = {}
    # One combination of patches suffices to explain a mistake, and the one with the fewest off explains it best.
    for own, off in sorted(checks, key=lambda it: len(it[1])):
        verdict = own.verdict(tests)
        first = verdicts.setdefault(verdict.role, verdict)
        if first is not verdict:
            first.warnings = first.warnings or [_with_patches_off(it, off) for it in verdict.warnings]
            first.obstacle = first.obstacle or verdict.obstacle
    return list(verdicts.values())


def _with_patches_off(finding: Finding, off: list[str]) -> Finding:
    names = " and ".join(f"`{name}`" for name in off)
    message = f"{finding.message}, in a session without the patch{'es' if len(off) > 1 else ''} {names}"
    return Finding(finding.place, message, f'choose the messages with `if await ctx.patched("{off[0]}"):`')


class _RoleCheck:
    def __init__(self, role: Role, walk: Walk) -> None:
        self._role = role
        self._walk = walk
        self._obstacle: Finding | None = None
        self._violation: Finding | None = None

    def follow(self) -> None:
        try:
            _walk_role(self._role, self._walk)
        except CannotFollow as lost:
            self._obstacle = lost.reason
        else:
            self._walk.hazards += _dead_code(self._walk)

    def judge(self, peers: dict[str, _RoleCheck]) -> None:
        def may_arrive(move: Move) -> bool:
            sender = peers.get(family_of(move.peer))
            return sender is None or sender.may_send(move.label)

        walk = self._walk
        try:
            self._violation = None if self._obstacle else self._mistake(may_arrive)
        except CannotFollow as lost:
            self._obstacle = lost.reason
        if self._obstacle or self._violation or walk.mistakes or walk.has_doubts:
            # The ordered walk has missed paths. The names on those can still be checked.
            unordered = replace(walk, is_ordered=False, graph=Graph(), comparisons=Comparisons(), steps=0)
            with contextlib.suppress(CannotFollow):
                _walk_role(self._role, unordered)
            walk.comparisons.widen(unordered.comparisons)

    def _mistake(self, may_arrive: Callable[[Move], bool]) -> Finding | None:
        try:
            return self._walk.graph.mistake(may_arrive)
        except CannotFollow as lost:
            if lost.reason.message != calls.CONCURRENT:
                raise
        first = Interleaving()
        if self._interleave(first).mistake(may_arrive) is None:
            return None
        # The mistake may be in code that only an impossible label leads to.
        return self._interleave(Interleaving(possible=first.received)).mistake(may_arrive)

    def _interleave(self, mode: Interleaving) -> Graph:
        walk = replace(self._walk, interleaving=mode, graph=Graph(), comparisons=Comparisons(), mistakes=[], steps=0)
        _walk_role(self._role, walk)
        return walk.graph

    def may_send(self, label: str) -> bool:
        is_automatic = any(label in machine.runtime_labels() for machine in self._walk.machines)
        return label in self._walk.sent or is_automatic or self._obstacle is not None

    def verdict(self, tests: list[tuple[str, Finding]]) -> Verdict:
        names = self._walk.mistakes + [finding for role, finding in tests if role == self._walk.role]
        # A wrong name explains the violation that follows it. A loop over a family repeats it for each member.
        warnings = sorted({(it.place, it.hint): it for it in reversed(names)}.values())
        if self._violation and not warnings:
            warnings = [self._violation]
        return Verdict(self._walk.role, warnings + sorted(set(self._walk.hazards)), self._obstacle)


def _dead_code(walk: Walk) -> list[Finding]:
    """The first statement that never runs, because the role waits before it for a message after its last one."""
    dead = [(place, wait) for place, wait in walk.after_final_waits.items() if place not in walk.reached]
    if not dead or walk.has_doubts:
        return []
    place, wait = min(dead)
    problem = (
        f"role `{walk.role}` never runs this: it has had its last message when it waits at {wait.seen_from(place)}, "
        "so it is dropped there when the others finish"
    )
    return [Finding(place, problem, "move this code before the wait, or remove the wait", is_advisory=True)]


def _entry(role: Role) -> Place:
    function = inspect.unwrap(getattr(role.function, "func", role.function))
    code = getattr(function, "__code__", None)
    return Place(code.co_filename, code.co_firstlineno) if code else Place(role.source, 1)


def _shape(nodes: list[Network]) -> tuple[tuple[str, ...], ...]:
    return tuple(tuple(edge["action"]["label"] for edge in node["edges"]) for node in nodes)


def _members(network: Network, name: str) -> list[Machine]:
    """Of a family: the first members, and the last one of each kind."""
    members = [role for role in network["roles"] if family_of(role["name"]) == name]
    kinds = {_shape(role["nodes"]): role for role in members[_FIRST_MEMBERS:]}
    return [Machine(network, role) for role in (*members[:_FIRST_MEMBERS], *kinds.values())]


def _walk_role(role: Role, walk: Walk) -> None:
    try:
        for machine in walk.machines:
            walk.machine = machine
            _walk_member(role, walk)
    except CannotFollow:
        raise
    except Exception as error:
        # One role that the lint cannot read must not hide the mistakes of the others.
        raise CannotFollow(Finding(walk.entry, f"the check failed with {summary(error)}")) from error


def _walk_member(role: Role, walk: Walk) -> None:
    call = functions.flatten(Call(lift(role.function), (CONTEXT, UNKNOWN) if role.input_parameter else (CONTEXT,)))
    target = functions.resolve(call.function, walk.entry.file)
    if target is None:
        raise CannotFollow(Finding(walk.entry, "its source is not available"))
    machine, graph = walk.machine, walk.graph
    frame = Frame(walk, target.function, (), target.function.locals, target.outer)
    start = Path(graph.add([], machine.name), machine.initial, {})
    returns = calls.enter(frame, start, target.bind(call))
    for path, place in ((path, place) for last, _, place in returns for path in tasks.progress(frame, last)):
        moves = machine.moves(path.cursor)
        if not moves or path.may_be_late or (path.has_seen_crash and any(move.label == CRASH for move in moves)):
            graph.end(graph.advance(path, place, path.cursor))
            tasks.abandon(frame, path)
        else:
            problem = f"role `{walk.role}` returns, but the protocol requires it to {machine.expected(path.cursor)}"
            graph.violate(path, Finding(place, problem), is_written=place != frame.end)
    for raised in frame.exits.raises:
        if raised.is_deliberate:
            graph.end(raised.path)
    if not role.is_deterministic and walk.is_ordered and not walk.has_doubts:
        places = (graph.unsaved_loop(start.point, Cursor(head)) for head in machine.deadline_loops())
        problem = (
            f"role `{walk.role}` is not deterministic and has no checkpoint at the head of this loop, "
            "so a missed `after` deadline repeats its earlier rounds"
        )
        hint = "call `ctx.checkpoint` at the start of each round, before this line"
        walk.hazards += [Finding(place, problem, hint) for place in places if place]
