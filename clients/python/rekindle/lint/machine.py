"""Loads each role's state machine as the runtime compiles it, and tells the lint which sends and receives a position in it allows.

`Machine` moves as the monitor does (`protocol/src/network/cursor.rs`).
"""

from __future__ import annotations

import json
import os
import subprocess
from collections.abc import Iterable
from typing import Any, NamedTuple

from ..app import App
from ..errors import AppError
from ..machines import find_binary
from ..message import family_of as family_of

CRASH = "crash"
_PROMPT = "(waiting)"

Network = dict[str, Any]


def compile_networks(app: App, timeout_s: float | None = None) -> dict[str, Network]:
    """Returns the compiled protocols by workflow. The app's own has the empty name.

    Each has all its patches on, and lists the networks with some of them off under `older`.

    Raises:
        AppError: A protocol is invalid.
    """
    command = [find_binary(), "stand-in", "networks", os.path.dirname(app.protocol)]
    manifest = json.dumps(app.manifest(app.protocol)).encode()
    process = subprocess.run(command, input=manifest, capture_output=True, timeout=timeout_s, check=False)
    if process.returncode:
        raise AppError(process.stderr.decode(errors="replace").strip())
    networks: dict[str, Network] = json.loads(process.stdout)
    return networks


def listed(names: Iterable[str]) -> str:
    """Joins names as alternatives."""
    return " or ".join(f"`{name}`" for name in sorted(set(names)))


class Cursor(NamedTuple):
    """A node, and the position of each lane if the role is inside one of its forks."""

    node: int
    fork: int | None = None
    lanes: tuple[int, ...] = ()


class Move(NamedTuple):
    """An edge, with the fork and lane that it is in."""

    peer: str
    sends: bool
    label: str
    source: int
    target: int
    fork: int | None = None
    lane: int = 0


class Machine:
    """The machine of one role, or of one member of a family."""

    def __init__(self, network: Network, role: dict[str, Any]) -> None:
        self.name: str = role["name"]
        self.initial = Cursor(role["initial"])
        self.roles: list[str] = [it["name"] for it in network["roles"]]
        self.families: dict[str, list[str]] = {
            family["name"]: [self.roles[member] for member in family["members"]] for family in network["families"]
        }
        self.patches: dict[str, bool] = network.get("patches", {})
        self._is_on_demand: bool = role["on_demand"]
        self._nodes: list[dict[str, Any]] = role["nodes"]
        self._edges = [[self._move(at, edge) for edge in node["edges"]] for at, node in enumerate(self._nodes)]
        self.all_moves = [move for edges in self._edges for move in edges if move.label != _PROMPT]

    def _move(self, source: int, edge: dict[str, Any]) -> Move:
        action = edge["action"]
        return Move(self.roles[action["peer"]], action["direction"] == "Send", action["label"], source, edge["to"])

    def moves(self, cursor: Cursor) -> list[Move]:
        """The edges that the role may take next."""
        moves = list(self._edges[cursor.node]) if cursor.fork is None else []
        for at, fork in enumerate(self._nodes[cursor.node]["forks"]):
            if cursor.fork in (None, at):
                for lane, node in enumerate(cursor.lanes or fork["lanes"]):
                    moves += [move._replace(fork=at, lane=lane) for move in self._edges[node]]
        return moves

    def receives(self, cursor: Cursor) -> list[tuple[Cursor, Move]]:
        """The possible receives, each with the position from which it starts. The runtime prompts external roles."""
        moves = self.moves(cursor)
        found = [(cursor, move) for move in moves if not move.sends]
        for prompt in (move for move in moves if move.label == _PROMPT):
            asked = self.take(cursor, prompt)
            found += [(asked, move) for move in self.moves(asked) if not move.sends and move.peer == prompt.peer]
        return found

    def take(self, cursor: Cursor, move: Move) -> Cursor:
        """The position after one of `moves`."""
        if move.fork is None:
            return Cursor(move.target)
        fork = self._nodes[cursor.node]["forks"][move.fork]
        lanes = list(cursor.lanes or fork["lanes"])
        lanes[move.lane] = move.target
        if sum(not self._edges[node] for node in lanes) < (fork["quorum"] or len(lanes)):
            return Cursor(cursor.node, move.fork, tuple(lanes))
        return Cursor(fork["join"])

    def skip_lanes(self, cursor: Cursor, fork: int, family: str) -> Cursor | None:
        """The position after a fork, or None if its lanes involve roles outside the family."""
        skipped = self._nodes[cursor.node]["forks"][fork]
        is_own = all(family_of(self.roles[peer]) == family for peer, _ in skipped["peers"])
        return Cursor(skipped["join"]) if is_own else None

    def may_rest(self, cursor: Cursor) -> bool:
        """Whether the session may end while the role waits here."""
        nodes = [self._nodes[node] for node in cursor.lanes or [cursor.node]]
        return self._is_on_demand and all(node["may_end"] or not (node["edges"] or node["forks"]) for node in nodes)

    def has_fallback(self, cursor: Cursor) -> bool:
        """Whether the runtime may take a branch for the role here."""
        return cursor.fork is None and bool(self._nodes[cursor.node]["fallbacks"])

    def deadline_loops(self) -> set[int]:
        """The heads of the loops that an `after` branch continues."""
        targets = {it["to"] for node in self._nodes for it in node["fallbacks"] if "After" in it["trigger"]}
        return {at for at in targets if self._nodes[at]["edges"] or self._nodes[at]["forks"]}

    def runtime_labels(self) -> set[str]:
        """The labels that the runtime may send for the role."""
        return {CRASH} | {send["label"] for node in self._nodes for it in node["fallbacks"] for send in it["sends"]}

    def expected(self, cursor: Cursor) -> str:
        """Describes what the role must do next."""
        moves = [move for move in self.moves(cursor) if move.sends and move.label != _PROMPT]
        moves += [move for _, move in self.receives(cursor)]
        groups: dict[tuple[bool, str], list[Move]] = {}
        for move in moves:
            groups.setdefault((move.sends, family_of(move.peer)), []).append(move)
        options = []
        for (sends, family), group in groups.items():
            peers = {move.peer for move in group}
            is_whole = len(peers) == len(self.families.get(family, ()))
            whom = f"`{family}[*]`" if is_whole else listed(peers)
            labels = listed(move.label for move in group)
            options.append(f"send {labels} to {whom}" if sends else f"receive {labels} from {whom}")
        return ", or ".join(options) or "return"
