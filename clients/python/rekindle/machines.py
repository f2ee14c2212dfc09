"""The state machine of each role, as the `rekindle` binary projects it from the protocol."""

from __future__ import annotations

import json
import os
import re
import shutil
import subprocess
import sys
from dataclasses import dataclass
from typing import NamedTuple

from .errors import AppError


class Edge(NamedTuple):
    """A message that a role may send or receive in some state."""

    peer: str
    sends: bool
    label: str
    payload: str
    target: int

    def __str__(self) -> str:
        return f"send `{self.label}` to `{self.peer}`" if self.sends else f"receive `{self.label}` from `{self.peer}`"


@dataclass(frozen=True)
class Machine:
    """The edges by state. A state without edges is final."""

    initial: int
    edges: dict[int, list[Edge]]

    def find(self, state: int, peer: str, sends: bool, label: str) -> Edge | None:
        """Returns the edge for a message, if the protocol allows it."""
        return next((edge for edge in self.edges.get(state, ()) if edge[:3] == (peer, sends, label)), None)

    def expected(self, state: int) -> str:
        """Describes what the role must do next."""
        return " or ".join(map(str, self.edges.get(state, ()))) or "return"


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


def project(file: str, global_protocol: str | None) -> dict[str, Machine]:
    """Returns the machines of all roles.

    Raises:
        AppError: The binary is missing or the protocol is invalid.
    """
    binary = find_binary()
    command = [binary, "protocol", "project", file, "-o", "json"]
    if global_protocol:
        command += ["--protocol", global_protocol]
    try:
        process = subprocess.run(command, capture_output=True, text=True, check=False)
    except OSError as error:
        raise AppError(f"cannot run {binary}: {error.strerror}") from None
    if process.returncode:
        raise AppError(f"the protocol {file} is invalid:\n{process.stderr or process.stdout}")

    machines = {}
    for role, machine in json.loads(process.stdout).items():
        edges: dict[int, list[Edge]] = {}
        for source, action, target in machine["edges"]:
            match = re.fullmatch(r"(.+?)([!?])(.*?)\((.*)\)", action)
            assert match is not None, action
            edges.setdefault(source, []).append(Edge(match[1], match[2] == "!", match[3], match[4], target))
        machines[role] = Machine(machine["initial"], edges)
    return machines
