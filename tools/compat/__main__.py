"""`python -m tools.compat check BINARY`, and the commands that record a release.

To record one, run `record BINARY`, and then each `write-…` command with the binary and the release's short commit. Add
the release's SDK to `stored/refund_directories.py` before `write-refunds`, and add the result of `write-log` to
`statemachine/tests/it/compatibility/releases.rs`. Finally record its generated programs:

    python -m tools.generator BINARY --seed 257 --programs 96 --record tools/generator/tests/previous/python.json.xz

The SDKs are read from this checkout. `PYTHONPATH` and `COMPAT_TYPESCRIPT_ENTRY` (an `index.ts`) select those of another.
"""

import argparse
import sys
from collections.abc import Callable
from functools import partial
from pathlib import Path

from tools.cluster import ClusterError

from . import record
from .stored import (
    app_log,
    data_directories,
    deployment_directories,
    embedded_directories,
    encrypted_directories,
    imported_directories,
    refund_directories,
    shared_stores,
)

_STORED = {
    "data": data_directories,
    "deployments": deployment_directories,
    "embedded": embedded_directories,
    "encrypted": encrypted_directories,
    "imported": imported_directories,
    "refunds": refund_directories,
    "shared": shared_stores,
}


def check(binary: Path, only: list[str]) -> int:
    """Prints every break, and returns the exit status."""
    checks: dict[str, Callable[[Path], list[str]]] = {name: partial(record.check, name) for name in record.SURFACES}
    for kind, stored in _STORED.items():
        checks.update({f"{kind}-{name}": partial(stored.check, name) for name in stored.releases()})
    if unknown := set(only) - set(checks):
        sys.exit(f"error: no such check: {', '.join(sorted(unknown))}\nhint: choose from {', '.join(checks)}")
    failed = False
    for name in only or checks:
        try:
            breaks = checks[name](binary)
        except ClusterError as error:
            breaks = [str(error)]
        print(f"{name}: {'BROKEN' if breaks else 'ok'}", *breaks, sep="\n    ", flush=True)
        failed |= bool(breaks)
    if failed:
        print("hint: programs rely on the lines above; if users gain from the change, delete them and give the changelog its upgrade step")
    return int(failed)


def main() -> int:
    """Parses the command line and runs the command."""
    parser = argparse.ArgumentParser(prog="python -m tools.compat")
    commands = parser.add_subparsers(dest="command", required=True)
    checking = commands.add_parser("check", help="compare a build with the record, and open the data of each release")
    checking.add_argument("binary", type=Path)
    checking.add_argument("only", nargs="*", help="run only these checks")
    recording = commands.add_parser("record", help="add the interfaces of a release to the record")
    recording.add_argument("binary", type=Path)
    recording.add_argument("only", nargs="*", help="record only these surfaces")
    writers = {
        "write-data": "have a release write the data directories that `check` opens",
        "write-deployments": "have release 0.8.0 write the unfinished deployment sessions that `check` imports",
        "write-embedded": "have a release write the project directory with an embedded cluster that `check` opens",
        "write-encrypted": "have a release write the encrypted data directories that `check` opens",
        "write-imported": "have a release import the deployment sessions of 0.8.0, and write the directory that `check` opens",
        "write-refunds": "have a release host each earlier SDK, and write the unpaid refunds that `check` opens",
        "write-shared": "have a release write the two clusters on one blob store that `check` opens",
        "write-log": "have a release write the log of app commands that the state machine's tests replay",
    }
    for name, description in writers.items():
        writing = commands.add_parser(name, help=description)
        writing.add_argument("binary", type=Path)
        writing.add_argument("commit")
    arguments = parser.parse_args()
    if not arguments.binary.is_file():
        parser.error(f"no binary at {arguments.binary}; build it with `make build`")
    if arguments.command == "check":
        return check(arguments.binary, arguments.only)
    if arguments.command == "record":
        for surface in arguments.only or record.SURFACES:
            record.extend(surface, arguments.binary)
    elif arguments.command == "write-log":
        app_log.write(arguments.commit, arguments.binary)
    else:
        _STORED[arguments.command.removeprefix("write-")].write(arguments.commit, arguments.binary)
    return 0


if __name__ == "__main__":
    sys.exit(main())
