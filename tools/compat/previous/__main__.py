"""`python -m tools.compat.previous COMMIT PAIRING`. REKINDLE names the binary under test, and further options go to pytest."""

import argparse
import os
import shutil
import subprocess
import sys
import tomllib
from pathlib import Path
from tempfile import TemporaryDirectory

from tools.cluster import ROOT, SDK, binary

_SELECTION = tomllib.loads(Path(__file__).with_name("selection.toml").read_text())


def extract(commit: str, tree: Path) -> None:
    """Writes the source of a commit to an empty directory."""
    archive = subprocess.run(["git", "archive", commit], cwd=ROOT, stdout=subprocess.PIPE, check=False)
    if archive.returncode != 0:
        sys.exit(f"error: cannot read commit {commit}\nhint: use a clone with its history; `git fetch --unshallow` gets it")
    subprocess.run(["tar", "-x"], cwd=tree, input=archive.stdout, check=True)
    # The compiler and Node's type definitions.
    shutil.copytree(ROOT / "node_modules", tree / "node_modules", symlinks=True)


def use_current_sdks(tree: Path) -> None:
    """Replaces the Python packages. The binary installs its own TypeScript package."""
    for package in ("rekindle", "rekindle_worker"):
        shutil.rmtree(tree / "clients/python" / package)
        shutil.copytree(SDK / package, tree / "clients/python" / package)
    for harness in _SELECTION["programs"]["harnesses"]:
        shutil.copy(ROOT / harness, tree / harness)


def use_released_sdks(tree: Path) -> None:
    """Installs the release's TypeScript package, without the mark that lets the binary replace it."""
    apps = tree / "clients/conformance/apps"
    prepare = tree / "clients/typescript/bin/prepare.js"
    # The user's cache holds one compiled SDK, which should stay the current one.
    environment = os.environ | {"XDG_CACHE_HOME": str(tree / ".cache")}
    subprocess.run(["node", prepare, "served.mjs", os.devnull, ".", "--compile-only"], cwd=apps, env=environment, check=True)
    (apps / "node_modules/rekindle/.installed-by-rekindle").unlink()


def selection(pairing: str, is_whole: bool) -> list[str]:
    """The arguments with which pytest runs a pairing's tests."""
    settings = _SELECTION[pairing]
    exclusions = [f"--deselect={test}" if "::" in test else f"--ignore={test}" for test in settings["excluded"]]
    return [*settings["whole" if is_whole else "sample"], *exclusions]


def main() -> int:
    """Parses the command line, and returns pytest's exit status."""
    parser = argparse.ArgumentParser(prog="python -m tools.compat.previous", description=__doc__, allow_abbrev=False)
    parser.add_argument("commit")
    parser.add_argument("pairing", choices=_SELECTION)
    parser.add_argument("--whole", action="store_true", help="run all tests instead of the sample")
    arguments, options = parser.parse_known_args()
    environment = os.environ | {"REKINDLE": str(binary())}
    environment.pop("PYTHONPATH", None)
    with TemporaryDirectory(prefix="previous-", ignore_cleanup_errors=True) as directory:
        tree = Path(directory)
        extract(arguments.commit, tree)
        if arguments.pairing == "programs":
            use_current_sdks(tree)
        else:
            use_released_sdks(tree)
            environment["CONFORMANCE_ATTACHED"] = "1"
        command = [sys.executable, "-m", "pytest", *selection(arguments.pairing, arguments.whole), *options]
        return subprocess.run(command, cwd=tree, env=environment, check=False).returncode


if __name__ == "__main__":
    sys.exit(main())
