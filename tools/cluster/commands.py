"""Finds the `rekindle` binary and runs its commands."""

from __future__ import annotations

import json
import os
import shutil
import subprocess
import sys
from pathlib import Path
from typing import TYPE_CHECKING, Any

from .errors import ClusterError
from .waiting import TIMEOUT

if TYPE_CHECKING:
    import rekindle

ROOT = Path(__file__).resolve().parents[2]
SDK = ROOT / "clients" / "python"

Argument = str | int | Path


def binary() -> Path:
    """The binary that REKINDLE names, or else this checkout's debug build, or else the one in PATH."""
    search_path = os.pathsep.join([str(ROOT / "target" / "debug"), os.environ.get("PATH", "")])
    found = os.environ.get("REKINDLE") or shutil.which("rekindle", path=search_path)
    if not found:
        raise ClusterError("there is no `rekindle` binary: run `make build`, or set REKINDLE")
    return Path(found).absolute()


def environment(**variables: str) -> dict[str, str]:
    """An environment with this Python and this checkout's SDK, and without the settings for any other cluster."""
    inherited = {name: value for name, value in os.environ.items() if not name.startswith("REKINDLE_")}
    return {
        **inherited,
        "PATH": f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}",
        "PYTHONPATH": str(SDK),
        "REKINDLE_PYTHON": sys.executable,
        "REKINDLE_TIMEOUT": f"{TIMEOUT}s",
        **variables,
    }


class Commands:
    """Runs commands in one directory and environment. A change to `environment` applies to later processes."""

    def __init__(self, cwd: Path | None = None, program: Path | None = None) -> None:
        self.cwd = cwd
        self.binary = program or binary()
        self.environment = environment()
        self.command_timeout: float | None = 2 * TIMEOUT

    @property
    def endpoints(self) -> list[str]:
        """The nodes that commands and clients connect to."""
        return self.environment["REKINDLE_ENDPOINTS"].split(",")

    @endpoints.setter
    def endpoints(self, endpoints: list[str]) -> None:
        self.environment["REKINDLE_ENDPOINTS"] = ",".join(endpoints)

    def run(self, *arguments: Argument, stdin: str = "", **variables: str) -> subprocess.CompletedProcess[str]:
        """Runs a command that may fail."""
        try:
            return subprocess.run(
                [self.binary, *map(str, arguments)],
                cwd=self.cwd,
                env=self.environment | variables,
                input=stdin,
                capture_output=True,
                text=True,
                timeout=self.command_timeout,
            )
        except subprocess.TimeoutExpired as expired:
            raise ClusterError(f"{_quoted(arguments)} did not end: {expired.stderr!r}") from None

    def cli(self, *arguments: Argument, status: int = 0, **options: str) -> subprocess.CompletedProcess[str]:
        """Runs a command and checks its exit status. The options are those of `run`."""
        done = self.run(*arguments, **options)
        if done.returncode != status:
            raise ClusterError(f"{_quoted(arguments)} exited with {done.returncode}:\n{done.stdout}{done.stderr}")
        return done

    def json(self, *arguments: Argument, status: int = 0, **options: str) -> Any:
        """Returns the JSON output of a command."""
        return json.loads(self.cli(*arguments, "-o", "json", status=status, **options).stdout)

    def deploy(self, file: str | Path) -> str:
        """Deploys a file, and returns the name of its app."""
        return str(self.json("deploy", file)["app"])

    def client(self, **options: Any) -> rekindle.Client:
        """Returns a new client, which has only the credentials in `options`."""
        # Callers that only run commands do not need the SDK.
        import rekindle

        return rekindle.Client(self.endpoints, timeout=TIMEOUT, **options)


def cli(*arguments: Argument, status: int = 0, **options: str) -> subprocess.CompletedProcess[str]:
    """Runs a command that needs no running cluster, and checks its exit status."""
    return Commands().cli(*arguments, status=status, **options)


def _quoted(arguments: tuple[Argument, ...]) -> str:
    return f"`rekindle {' '.join(map(str, arguments))}`"
