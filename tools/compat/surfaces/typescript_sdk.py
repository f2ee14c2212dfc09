"""Public items of the TypeScript package `rekindle`, as the compiler sees them."""

import os
import subprocess
from pathlib import Path

from tools.cluster import ClusterError

_SCRIPT = Path(__file__).with_name("typescript_sdk.js")
_ENTRY = Path(__file__).resolve().parents[3] / "clients/typescript/src/index.ts"


def observe(binary: Path, recorded: set[str]) -> set[str]:
    """The facts of this checkout's package; COMPAT_TYPESCRIPT_ENTRY selects the `index.ts` of another."""
    return facts(Path(os.environ.get("COMPAT_TYPESCRIPT_ENTRY", _ENTRY)))


def facts(entry: Path) -> set[str]:
    """The facts of a module's exports."""
    done = subprocess.run(["node", _SCRIPT, entry], capture_output=True, text=True, check=False)
    if done.returncode != 0:
        raise ClusterError(f"cannot read {entry}: {done.stderr}\nhint: run `make setup-node`")
    return set(done.stdout.splitlines())
