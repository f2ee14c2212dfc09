"""Data directories that released commits wrote, and the check that a build continues from them.

Each archive holds a node and an agent that were killed with one session completed and another one running. From 9339f13e on
it also holds the sessions of `app_sessions`.
"""

import fcntl
import json
import tarfile
import time
from pathlib import Path
from tempfile import NamedTemporaryFile, gettempdir

from . import app_sessions
from .cluster import WORKLOAD, Cluster, deployment, scratch, wait_for

DIRECTORY = Path(__file__).parent / "data"
# It has no steps, outputs, borders or feature levels.
FIRST_RELEASE = "2a9648d"
_WITHOUT_APPS = {FIRST_RELEASE, "ad7c4eb"}
# A node's data names its address, so this one is fixed, and checks on one machine take turns.
_ENDPOINT = "127.85.0.1:17101"
# For role A to reach its next checkpoint and finish the step after it. `check` fails on an archive for which this was too short.
_SETTLE_S = 2


def releases() -> list[str]:
    """The commits that have an archive."""
    return sorted(path.name.removesuffix(".tar.xz") for path in DIRECTORY.glob("*.tar.xz"))


def write(commit: str, binary: Path) -> None:
    """Has the binary of a release write its archive."""
    # A session runs in the directory of its deployment file, so that has to exist on every machine.
    with (
        scratch(binary) as cluster,
        NamedTemporaryFile("w", dir="/tmp", suffix=".toml") as file,
        NamedTemporaryFile("w", dir="/tmp", suffix=".scr") as protocol,
    ):
        _prepare(cluster, commit)
        Path(protocol.name).write_text((WORKLOAD / "loop.scr").read_text())
        retention = "" if commit == FIRST_RELEASE else 'retention = "durable"'
        Path(file.name).write_text(deployment(top=retention, protocol=Path(protocol.name)))
        processes = [cluster.start_node(), cluster.start_agent("west")]
        finish = cluster.directory / cluster.write("finish", "")
        cluster.query("session", "start", file.name, "--session=done", "--watch")
        finish.unlink()
        lines = cluster.directory / cluster.write("worker-lines", "")
        cluster.query("session", "start", file.name, "--session=running")
        wait_for("checkpoints", lambda: lines.read_text().count('"stored"') >= 20)
        cluster.write("hold", "")
        if commit not in _WITHOUT_APPS:
            app_sessions.create(cluster)
        time.sleep(_SETTLE_S)
        (status,) = cluster.query("cluster", "status")
        for process in processes:
            process.kill()
            process.wait()
        cluster.write("level", str(status.get("level", 1)))
        with tarfile.open(DIRECTORY / f"{commit}.tar.xz", "w:xz") as archive:
            for name in ["node", "west", "level"] + ["effects"] * (commit not in _WITHOUT_APPS):
                archive.add(cluster.directory / name, name, filter=_essential)


def check(commit: str, binary: Path) -> list[str]:
    """Opens the archive of a release, completes its running session, and describes what went wrong."""
    with open(Path(gettempdir(), "rekindle-compat.lock"), "a") as lock, scratch(binary) as cluster:
        fcntl.flock(lock, fcntl.LOCK_EX)
        _prepare(cluster, commit)
        with tarfile.open(DIRECTORY / f"{commit}.tar.xz") as archive:
            archive.extractall(cluster.directory)
        cluster.write("finish", "")
        cluster.start_node()
        cluster.start_agent("west")
        cluster.query("session", "watch", "running")

        sessions = cluster.query("session", "list")[0]["sessions"]
        phases = {entry["session"]: entry["phase"] for entry in sessions if "app" not in entry}
        result = json.loads((cluster.directory / "result-running.json").read_text())
        (level,) = cluster.query("cluster", "level")
        expectations = {
            "both sessions are completed": phases == {"done": "completed", "running": "completed"},
            "the running session continues from its checkpoint": result["base"] > 0 and result["first"] == 1,
            "numbers are unchanged": not (cluster.directory / "altered-numbers").exists(),
            "the feature level is not raised at once": level["level"] == int((cluster.directory / "level").read_text()),
        }
        if commit != FIRST_RELEASE:
            expectations["the step is not repeated"] = result["charged_by"] == 1
            expectations["the outputs are kept"] = len(cluster.query("session", "output", "running")) == 3
        if commit not in _WITHOUT_APPS:
            expectations |= app_sessions.complete(cluster)
        return [f"expected: {text}" for text, holds in expectations.items() if not holds]


def _prepare(cluster: Cluster, commit: str) -> None:
    cluster.endpoint = _ENDPOINT
    app_sessions.prepare(cluster)
    if commit == FIRST_RELEASE:
        cluster.environment["COMPAT_MINIMAL"] = "1"


def _essential(entry: tarfile.TarInfo) -> tarfile.TarInfo | None:
    """Leaves out RocksDB's text log, the disk reserve, sockets, and the process ids of the machine that wrote the archive."""
    path = Path(entry.name)
    if path.name.startswith("LOG") or path.name == "RESERVE" or path.parent.name == "workers":
        return None
    return entry if entry.isfile() or entry.isdir() else None
