"""`python -m tools.ci [--rotate] [SUITE...]` runs the slow suites. It continues after a failure, and then exits with 1."""

import argparse
import shlex
import subprocess
import sys
from pathlib import Path

from . import rotation

_ROOT = Path(__file__).parents[2]


def _script(stages: dict[str, str]) -> list[str]:
    """A command that runs every stage."""
    lines = [shlex.join(["tools/scripts/stage.sh", name, "sh", "-c", command]) for name, command in stages.items()]
    return ["sh", "-c", "\n".join(["status=0", *(f"{line} || status=1" for line in lines), "exit $status"])]


def _current_rotation() -> int:
    commits = subprocess.check_output(["git", "rev-list", "--count", "HEAD"], cwd=_ROOT)
    return rotation.rotation_of(int(commits))


def main() -> int:
    """Parses the command line, and returns the exit status."""
    suites = {suite.name: suite for suite in rotation.load(_ROOT / ".ci/suites.toml")}
    parser = argparse.ArgumentParser(prog="python -m tools.ci", description=__doc__)
    parser.add_argument("suites", nargs="*", metavar="SUITE", help=f"{', '.join(suites)}; by default all")
    parser.add_argument(
        "--rotate",
        nargs="?",
        type=int,
        const=0,
        choices=range(rotation.ROTATIONS + 1),
        help="run the smoke tests and one rotation; by default that of the commit count",
    )
    arguments = parser.parse_args()
    if unknown := set(arguments.suites) - set(suites):
        parser.error(f"no such suite: {', '.join(sorted(unknown))}; choose from {', '.join(suites)}")
    turn = _current_rotation() if arguments.rotate == 0 else arguments.rotate
    selections = {suites[name]: rotation.select(suites[name], turn) for name in arguments.suites or suites}

    beside: dict[str, str] = {}
    in_turn: dict[str, str] = {}
    for suite, selection in selections.items():
        (beside if suite.beside else in_turn).update(selection.stages)
    beside = {f"{name} (beside)": command for name, command in beside.items()}
    command = ["tools/scripts/beside.sh", *_script(beside), "--", *_script(in_turn)]
    status = subprocess.run(command, cwd=_ROOT, check=False).returncode

    if turn is not None:
        print(f"== left out of rotation {turn} of {rotation.ROTATIONS}; FULL=1 runs all")
        for suite, selection in selections.items():
            if selection.left_out:
                print(f"{suite.name}: {selection.left_out}")
    return int(status != 0)


if __name__ == "__main__":
    sys.exit(main())
