"""The interpreter of each SDK, and its deployment."""

from __future__ import annotations

import compileall
import contextlib
import shutil
from collections.abc import Callable, Iterable, Iterator, Mapping
from pathlib import Path

from tools.cluster import Cluster, Dev, Supervisor, until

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
def serve_killable(
    binary: Path,
    app: Path,
    directory: Path,
    python_sdk: Path,
    nodes: int,
    lease: int | None,
    variables: Mapping[str, str] | None = None,
) -> Iterator[tuple[Cluster, Callable[[int], object]]]:
    """Like `serve`, with a process for each node and the agent. Also yields a function that deploys a numbered revision.

    With a `lease` in seconds, all roles run in one attached worker. The app sees the `variables` when it is deployed.
    """
    ttl_ms = 500 * lease if lease else 60_000
    election_ms = min(ttl_ms // 4, 1000)
    timing = (f"--lease-ttl={ttl_ms}ms", f"--heartbeat={election_ms // 5}ms", f"--election-timeout={election_ms}ms")
    cluster = Cluster(directory, nodes=nodes, program=binary, timing=timing)
    cluster.environment.update(variables or {}, PYTHONPATH=str(python_sdk))
    # The client takes only the session and the token from a callback's URL.
    cluster.node_flags = ["--public-url", f"http://{cluster.endpoints[0]}"]
    compileall.compile_dir(python_sdk / "rekindle", quiet=2)
    with cluster:
        cluster.wait_for_agent()
        if lease:
            with _attach(cluster, app, lease) as deploy:
                yield cluster, deploy
        else:
            cluster.deploy(app)
            yield cluster, lambda number: cluster.cli("deploy", app, "--env", f"REVISION={number}")


@contextlib.contextmanager
def serve_comparison(binary: Path, app: Path, directory: Path, python_sdk: Path, files: Iterable[str]) -> Iterator[Cluster]:
    """Deploys files of the app's directory. The interpreters then evict no session and kill no slow worker."""
    # A deployment installs the binary's TypeScript SDK only if the project has none.
    project = shutil.copytree(app.parent, directory / "app", ignore=shutil.ignore_patterns("node_modules", ".*", "__pycache__"))
    cluster = Cluster(directory, nodes=1, program=binary)
    cluster.environment.update(PYTHONPATH=str(python_sdk), GENERATOR_COMPARISON="1")
    with cluster:
        cluster.wait_for_agent()
        for file in files:
            cluster.deploy(project / file)
        yield cluster


@contextlib.contextmanager
def _attach(cluster: Cluster, app: Path, lease: int) -> Iterator[Callable[[int], None]]:
    def latest() -> int:
        apps = cluster.json("app", "list")["apps"]
        return max((int(revision["number"]) for each in apps for revision in each["revisions"]), default=0)

    def deploy(number: int) -> None:
        before, cluster.environment["REVISION"] = latest(), str(number)
        worker.replace()
        until(lambda: latest() > before, "the new worker")

    with Supervisor(cluster, cluster.directory / "worker.log", app, "--grace", "2s", thaw_after=lease + 1) as worker:
        until(latest, "the worker")
        yield deploy


def app_file(language: str, binary: Path) -> Path:
    """The app file for a language. That for Rust is the example `generated`, which cargo builds beside the binary."""
    apps = Path(__file__).parents[1] / "generator-app"
    files = apps / "interpreter.py", apps / "interpreter.ts", binary.parent / "examples" / "generated"
    return files[LANGUAGES.index(language)]
