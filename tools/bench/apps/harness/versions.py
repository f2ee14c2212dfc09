"""Names the versions of the systems that a comparison runs."""

import argparse
import glob
import platform
import sqlite3
import subprocess
from importlib.metadata import version


def postgres_binaries() -> str:
    """The directory of the newest PostgreSQL that is installed."""
    return max(glob.glob("/usr/lib/postgresql/*/bin"))


def _reported(program: str) -> str:
    return subprocess.run([program, "--version"], capture_output=True, text=True, check=True).stdout.splitlines()[0]


def describe(system: str, options: argparse.Namespace) -> str:
    """The versions of a system's library and server, as they report them."""
    match system:
        case "rekindle":
            return f"{_reported(options.rekindle)} with Python {platform.python_version()}"
        case "dbos":
            return f"DBOS {version('dbos')} on {_reported(f'{postgres_binaries()}/postgres')}"
        case "dbos-sqlite":
            return f"DBOS {version('dbos')} on SQLite {sqlite3.sqlite_version}"
        case "ray":
            return f"Ray {version('ray')}"
        case _:
            return f"temporalio {version('temporalio')} on {_reported(options.temporal)}"
