"""Data directories that released commits wrote, and the check that a build continues from them.

Each archive holds a node and an agent that were killed with one session completed and another one running. From 9339f13e on
it also holds the sessions of `app_sessions`, from be91d4be on those of `workflow_sessions`, from fe7b329e on those of
`ledger_sessions`, from 4e215796 on those of `stop_sessions`, and from 5705ef55 on those of `tenant_sessions`.
From cf139602 on, the waiting sessions are offloaded.
"""

import errno
import json
import socket
import subprocess
import tarfile
import time
from pathlib import Path

from tools.cluster import until

from ..scratch import LONG_LEASE, LOWEST_SERVED_LEVEL, WORKLOAD, Scratch, deployment, scratch
from . import app_sessions, ledger_sessions, node_files, sessions, stop_sessions, tenant_sessions, workflow_sessions

DIRECTORY = Path(__file__).parents[1] / "data"
# It has no steps, outputs, borders or feature levels.
FIRST_RELEASE = "2a9648d"
_WITHOUT_APPS = {FIRST_RELEASE, "ad7c4eb"}
_WITHOUT_WORKFLOWS = {*_WITHOUT_APPS, "9339f13e"}
_WITHOUT_LEDGERS = {*_WITHOUT_WORKFLOWS, "be91d4be"}
# A node's data names its address, so this one is fixed, and checks on one machine take turns.
ENDPOINT = "127.85.0.1:17101"
# For role A to reach its next checkpoint and finish the step after it. `check` fails on an archive for which this was too short.
_SETTLE_S = 2
_LOCK_INTERVAL_S = 0.1


def releases(directory: Path = DIRECTORY) -> list[str]:
    """The commits that have an archive."""
    return sorted(path.name.removesuffix(".tar.xz") for path in directory.glob("*.tar.xz"))


def write(commit: str, binary: Path) -> None:
    """Has the binary of a release write its archive."""
    with reserve_endpoint(), scratch(binary) as cluster:
        prepare(cluster, commit)
        file = _write_deployment(cluster, top="" if commit == FIRST_RELEASE else 'retention = "durable"')
        web = cluster.ports.reserve()
        if commit in _WITHOUT_WORKFLOWS:
            processes = [cluster.add_node(), cluster.add_agent("west")]
        else:
            processes = _start_with_archived_sessions(cluster, web)
        finish = cluster.directory / cluster.write("finish", "")
        cluster.query("session", "start", file, "--session=done", "--watch")
        finish.unlink()
        lines = cluster.directory / cluster.write("worker-lines", "")
        cluster.query("session", "start", file, "--session=running")
        until(lambda: lines.read_text().count('"stored"') >= 20, "checkpoints")
        cluster.write("hold", "")
        names = ["node", "west", "level"]
        if commit not in _WITHOUT_APPS:
            app_sessions.create(cluster)
            names.append("effects")
        if commit not in _WITHOUT_WORKFLOWS:
            workflow_sessions.create_assistants(cluster)
            workflow_sessions.create(cluster, web)
            names += workflow_sessions.FILES
        if commit not in _WITHOUT_LEDGERS:
            workflow_sessions.deploy(cluster, "refunds")
            ledger_sessions.create(cluster, ledger_sessions.python(commit))
        if stop_sessions.are_stored_by(commit):
            workflow_sessions.deploy(cluster, stop_sessions.APP)
            stop_sessions.create(cluster)
        if tenant_sessions.are_stored_by(commit):
            tenant_sessions.create(cluster)
        time.sleep(_SETTLE_S)
        (status,) = cluster.query("cluster", "status")
        for process in processes:
            process.kill()
            process.wait()
        cluster.write("level", str(status.get("level", 1)))
        pack(cluster, names, DIRECTORY / f"{commit}.tar.xz")


def pack(cluster: Scratch, names: list[str], file: Path) -> None:
    """Writes an archive with these files and directories of the cluster."""
    file.parent.mkdir(exist_ok=True)
    with tarfile.open(file, "w:xz") as archive:
        for name in names:
            archive.add(cluster.directory / name, name, filter=_essential)


def unpack(cluster: Scratch, commit: str, archives: Path) -> None:
    """Prepares the cluster, and gives it the files of a release's archive in this directory."""
    prepare(cluster, commit)
    extract(cluster, archives / f"{commit}.tar.xz")


def extract(cluster: Scratch, file: Path) -> None:
    """Gives the cluster the files of an archive."""
    with tarfile.open(file) as archive:
        archive.extractall(cluster.directory)


def check(commit: str, binary: Path, *, encrypts: bool = False) -> list[str]:
    """Opens the archive of a release, completes its running session, and describes what went wrong."""
    with reserve_endpoint(), scratch(binary) as cluster:
        unpack(cluster, commit, DIRECTORY)
        if encrypts:
            cluster.cli("cluster", "key", "create", "key")
            cluster.environment["REKINDLE_KEY_FILE"] = str(cluster.directory / "key")
        cluster.write("finish", "")
        web = cluster.ports.reserve()
        # The long lease protects the count of app steps. Older data may have to wait until the killed agent's lease expires.
        cluster.add_node("--web", web, *([] if commit in _WITHOUT_APPS else [LONG_LEASE]))
        cluster.add_agent("west", *([] if commit in _WITHOUT_WORKFLOWS else [workflow_sessions.blob_store(cluster)]))
        (level,) = cluster.query("cluster", "level")
        served_level = max(int((cluster.directory / "level").read_text()), LOWEST_SERVED_LEVEL)
        expectations = {"only a level that is not served is raised at once": level["level"] == served_level}
        if commit not in _WITHOUT_APPS:
            expectations |= app_sessions.complete(cluster)
        if commit not in _WITHOUT_WORKFLOWS:
            expectations |= workflow_sessions.complete(cluster, web)
        if commit not in _WITHOUT_LEDGERS:
            # The other sessions have ended at the lowest served level. These meet the newest rules.
            cluster.raise_level()
            ledger_sessions.resume(cluster, ledger_sessions.python(commit), web)
            expectations |= ledger_sessions.judge(cluster, ledger_sessions.python(commit))
        if stop_sessions.are_stored_by(commit):
            expectations |= stop_sessions.complete(cluster)
        if tenant_sessions.are_stored_by(commit):
            expectations |= tenant_sessions.complete(cluster)
        expectations |= _complete_deployment(cluster, commit)
        return [f"expected: {text}" for text, holds in expectations.items() if not holds]


def _write_deployment(cluster: Scratch, top: str = "") -> str:
    """Returns the name of a deployment file in a directory of its own, because a start uploads that."""
    (cluster.directory / "loop").mkdir()
    cluster.write("loop/loop.scr", (WORKLOAD / "loop.scr").read_text())
    return cluster.write("loop/loop.toml", deployment(top=top, protocol=Path("loop.scr")))


def _complete_deployment(cluster: Scratch, commit: str) -> dict[str, bool]:
    """Finishes the session `running`. If a release up to 0.8.0 has started it, that takes an import."""
    if sessions.show(cluster, "running")["status"] == "paused":
        cluster.raise_level()
        cluster.query("session", "start", _write_deployment(cluster), "--session=running")
    cluster.query("session", "watch", "running")
    statuses = {sessions.show(cluster, session)["status"] for session in ("done", "running")}
    result = json.loads((cluster.directory / "result-running.json").read_text())
    expectations = {
        "both sessions are completed": statuses == {"completed"},
        "the running session continues from its checkpoint": result["base"] > 0 and result["first"] == 1,
        "numbers are unchanged": not (cluster.directory / "altered-numbers").exists(),
    }
    if commit != FIRST_RELEASE:
        expectations["the step is not repeated"] = result["charged_by"] == 1
        expectations["the outputs are kept"] = len(sessions.outputs(cluster, "running")) == 3
    return expectations


def reserve_endpoint() -> socket.socket:
    """Waits for the other checks on this machine. The lock is an abstract socket, because a file would belong to one user."""
    lock = socket.socket(socket.AF_UNIX)
    while True:
        try:
            lock.bind(f"\0rekindle-compat-{ENDPOINT}")
            return lock
        except OSError as error:
            if error.errno != errno.EADDRINUSE:
                raise
        time.sleep(_LOCK_INTERVAL_S)


def _start_with_archived_sessions(cluster: Scratch, web: str) -> list[subprocess.Popen[bytes]]:
    """Returns a node and an agent that have archived two sessions, and archive no later ones."""
    node = cluster.add_node(LONG_LEASE, "--archive-after=1s")
    agent = cluster.add_agent("west", workflow_sessions.blob_store(cluster))
    workflow_sessions.deploy(cluster, "desk")
    for session in ("archived", "archived-too"):
        workflow_sessions.create_finished(cluster, session)
    node_files.wait_until_archived(cluster)
    node.terminate()
    node.wait()
    return [cluster.add_node("--web", web, LONG_LEASE, "--offload-after=1s"), agent]


def prepare(cluster: Scratch, commit: str) -> None:
    """Gives the cluster the fixed address, and the Python environment of the apps."""
    cluster.endpoints = [ENDPOINT]
    app_sessions.prepare(cluster)
    workflow_sessions.prepare(cluster)
    if commit == FIRST_RELEASE:
        cluster.environment["COMPAT_MINIMAL"] = "1"


def _essential(entry: tarfile.TarInfo) -> tarfile.TarInfo | None:
    """Leaves out RocksDB's text log, the disk reserve, cached bytecode, sockets, and the process ids of the machine that wrote the archive."""
    path = Path(entry.name)
    if path.name.startswith("LOG") or path.name in ("RESERVE", "__pycache__") or path.parent.name == "workers":
        return None
    return entry if entry.isfile() or entry.isdir() else None
