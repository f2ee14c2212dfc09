"""Finds the `rekindle` binary, and has it derive each role's state machine from the protocol: what the role may send or receive."""

from __future__ import annotations

import json
import os
import re
import shutil
import subprocess
import sys
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any, NamedTuple

from .errors import AppError

PATCH = "(patch)"
"""The peer of the two edges that test a patch. Their payload is its name."""
PATCH_ON, PATCH_OFF = "(on)", "(off)"


class Edge(NamedTuple):
    """A message that a role may send or receive in some state.

    The peer `W[*]` stands for a multicast or a gather, and no peer for the lanes of a `par`.
    """

    peer: str
    sends: bool
    label: str
    payload: str
    target: int
    quorum: bool = False

    def __str__(self) -> str:
        if not self.peer:
            return "run the lanes of a `par`"
        if self.peer == PATCH:
            return f"ask whether the session has the patch `{self.payload}`"
        return f"send `{self.label}` to `{self.peer}`" if self.sends else f"receive `{self.label}` from `{self.peer}`"


@dataclass(frozen=True)
class Machine:
    """The edges by state. A state without edges is final."""

    initial: int
    edges: dict[int, list[Edge]]

    def expected(self, state: int) -> str:
        """Describes what the role must do next."""
        return " or ".join(dict.fromkeys(map(str, self.edges.get(state, ())))) or "return"


held_directories: list[str] = []
"""Those of the embedded clusters that this process uses, where its clients find them."""


def find_binary() -> str:
    """Returns the path of the `rekindle` binary.

    Raises:
        AppError: There is none.
    """
    # The wheel installs it beside the interpreter, whose environment need not be activated.
    beside = shutil.which("rekindle", path=os.path.dirname(sys.executable))
    binary = os.environ.get("REKINDLE") or beside or shutil.which("rekindle")
    if binary is None:
        raise AppError(
            "the `rekindle` binary is needed to read the protocol: put it on PATH, or set REKINDLE to its path"
        )
    return binary


def project(file: str, global_protocol: str | None, sizes: Sequence[str] = ()) -> dict[str, Machine]:
    """Returns the machines of all roles and members. `sizes` are like `trainer=8`; other families get a small size.

    Raises:
        AppError: The binary is missing or the protocol is invalid.
    """
    binary = find_binary()
    command = [binary, "protocol", "project", file, "-o", "json", *(f"--size={size}" for size in sizes)]
    if global_protocol:
        command += ["--protocol", global_protocol]
    document = _run(command, file)
    if isinstance(document.get("roles"), list) and "patches" in document:
        document = _run([*command, "--outline"], file)
    if isinstance(document.get("roles"), list):
        return {role["name"]: _from_network(document, role) for role in document["roles"]}
    machines = {}
    for role, machine in document.items():
        edges: dict[int, list[Edge]] = {}
        for source, action, target in machine["edges"]:
            match = re.fullmatch(r"(.+?)([!?])(.*?)\((.*)\)", action)
            assert match is not None, action
            edges.setdefault(source, []).append(Edge(match[1], match[2] == "!", match[3], match[4], target))
        machines[role] = Machine(machine["initial"], edges)
    return machines


def _run(command: list[str], file: str) -> dict[str, Any]:
    try:
        process = subprocess.run(command, capture_output=True, text=True, check=False)
    except OSError as error:
        raise AppError(f"cannot run {command[0]}: {error.strerror}") from None
    if process.returncode:
        raise AppError(f"the protocol {file} is invalid:\n{process.stderr or process.stdout}")
    document: dict[str, Any] = json.loads(process.stdout)
    return document


def _from_network(network: dict[str, Any], role: dict[str, Any]) -> Machine:
    nodes = role["nodes"]

    def message(edge: dict[str, Any]) -> Edge:
        action = edge["action"]
        peer = PATCH if action["label"] in (PATCH_ON, PATCH_OFF) else network["roles"][action["peer"]]["name"]
        return Edge(peer, action["direction"] == "Send", action["label"], ",".join(action["payload"]), edge["to"])

    def whole(fork: dict[str, Any]) -> Edge:
        firsts = [message(edge) for lane in fork["lanes"] for edge in nodes[lane]["edges"]]
        are_alike = len({(edge.sends, edge.label, edge.payload) for edge in firsts}) == 1
        if are_alike and not any(nodes[edge.target]["edges"] for edge in firsts):
            for family in network["families"]:
                if [edge.peer for edge in firsts] == [network["roles"][it]["name"] for it in family["members"]]:
                    peer, quorum = f"{family['name']}[*]", fork["quorum"] is not None
                    return firsts[0]._replace(peer=peer, target=fork["join"], quorum=quorum)
        return Edge("", True, "lanes", "", fork["join"])

    # The nodes inside lanes are left out.
    edges: dict[int, list[Edge]] = {}
    states = [role["initial"]]
    for state in states:
        if state not in edges:
            edges[state] = [*map(message, nodes[state]["edges"]), *map(whole, nodes[state]["forks"])]
            states += [edge.target for edge in edges[state]]
    return Machine(role["initial"], {state: own for state, own in edges.items() if own})


def fold(machines: dict[str, Machine]) -> dict[str, Machine]:
    """Replaces the members of a family by the family, unless a member stands out.

    A peer whose index follows the member's own becomes `P[+0]`, `P[+1]` or `P[-1]`; the last index precedes the first.
    """
    families: dict[str, dict[str, Machine]] = {}
    for role, machine in machines.items():
        families.setdefault(role.partition("[")[0], {})[role] = machine

    def relative(peer: str, index: int) -> str:
        family, _, other = peer.removesuffix("]").partition("[")
        if not other.isdecimal():
            return peer
        size = len(families[family])
        # Among two members, the next one is also the previous one.
        offsets = (0, 1, -1) if size > 2 else (0,)
        return next((f"{family}[{it:+}]" for it in offsets if (index - 1 + it) % size + 1 == int(other)), peer)

    def common(members: list[Machine]) -> Machine | None:
        first = members[0]
        shapes = [{state: [edge[1:] for edge in own] for state, own in member.edges.items()} for member in members]
        if any(shape != shapes[0] for shape in shapes):
            return None
        edges: dict[int, list[Edge]] = {}
        for state, own in first.edges.items():
            for place, edge in enumerate(own):
                peers = [member.edges[state][place].peer for member in members]
                if len(set(peers)) > 1:
                    peers = [relative(peer, index) for index, peer in enumerate(peers, 1)]
                if len(set(peers)) > 1:
                    return None
                edges.setdefault(state, []).append(edge._replace(peer=peers[0]))
        return Machine(first.initial, edges)

    folded = {}
    for name, members in families.items():
        shared = common(list(members.values()))
        folded.update(members if shared is None else {name: shared})
    return folded
