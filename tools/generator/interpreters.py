"""The interpreter of each SDK, and its deployment."""

from __future__ import annotations

import compileall
import contextlib
from collections.abc import Iterator
from pathlib import Path

from tools.cluster import Cluster, Dev

LANGUAGES = ("python", "typescript", "rust")


@contextlib.contextmanager
def serve(binary: Path, app: Path, directory: Path, python_sdk: Path) -> Iterator[list[str]]:
    """Runs a cluster on loopback with `app` deployed, and yields its endpoints."""
    dev = Dev(app, program=binary, PYTHONPATH=str(python_sdk))
    # Without cached bytecode, compiling the SDK would be most of the cost of a kill.
    compileall.compile_dir(python_sdk / "rekindle", quiet=2)
    try:
        with dev:
            yield dev.endpoints
    finally:
        (directory / "cluster.log").write_text("".join(dev.errors))


@contextlib.contextmanager
def serve_killable(binary: Path, app: Path, directory: Path, python_sdk: Path, nodes: int) -> Iterator[Cluster]:
    """Like `serve`, with a process for each node and the agent."""
    cluster = Cluster(directory, nodes=nodes, program=binary)
    cluster.environment["PYTHONPATH"] = str(python_sdk)
    # The client takes only the session and the token from a callback's URL.
    cluster.node_flags = ["--public-url", f"http://{cluster.endpoints[0]}"]
    compileall.compile_dir(python_sdk / "rekindle", quiet=2)
    with cluster:
        cluster.wait_for_agent()
        cluster.deploy(app)
        yield cluster


def app_file(language: str, binary: Path) -> Path:
    """The app file for a language. That for Rust is the example `generated`, which cargo builds beside the binary."""
    apps = Path(__file__).parents[1] / "generator-app"
    files = apps / "interpreter.py", apps / "interpreter.ts", binary.parent / "examples" / "generated"
    return files[LANGUAGES.index(language)]
