"""Two encrypted clusters of a release on one blob store, and the check that a build continues both.

The cluster `copy` was restored from `original`, and has erased the session `erased`, whose blob `original` still has. In both, the session
`shared` waits with a value that only the directory of `original` holds. The clusters take turns, because they have the same address.
"""

import shutil
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from tools.cluster import until

from ..scratch import LONG_LEASE, Scratch, scratch
from . import data_directories, sessions, workflow_sessions

DIRECTORY = data_directories.DIRECTORY / "shared"
_NODE_IDS = {"original": 1, "copy": 2}
_RECEIPT = "receipt.json"
_FILES = ["original", "original-agent", "original.key", "copy", "copy-agent", "copy.key", "blobs", _RECEIPT]


def releases() -> list[str]:
    """The commits that have an archive."""
    return data_directories.releases(DIRECTORY)


def write(commit: str, binary: Path) -> None:
    """Has the binary of a release write its archive."""
    with data_directories.reserve_endpoint(), scratch(binary) as cluster:
        data_directories.prepare(cluster, commit)
        # This blob precedes the key, which keeps the archive small.
        with _running(cluster, "original"):
            workflow_sessions.deploy(cluster, "lockers")
            _rent(cluster, "erased")
        cluster.cli("cluster", "key", "create", "original.key")
        cluster.write("copy.key", (cluster.directory / "original.key").read_text())
        (cluster.directory / "copy.key").chmod(0o600)
        with _running(cluster, "original"):
            _rent(cluster, "shared")
            cluster.cli("cluster", "snapshot", "save", "backup", "--blobs=file:///none", "--allow-incomplete")
        cluster.cli("cluster", "snapshot", "restore", "backup", "--data-dir=copy", "--at", *cluster.endpoints)
        with _running(cluster, "copy"):
            cluster.run("session", "resume", "--all")
            cluster.cli("session", "terminate", "erased")
            sessions.wait_for_status(cluster, "erased", "terminated", "cancelled")
            cluster.cli("session", "erase", "erased", "--receipt", _RECEIPT, status=1)
        # An agent unpacks its code again.
        for code in cluster.directory.glob("*-agent/code"):
            shutil.rmtree(code)
        data_directories.pack(cluster, _FILES, DIRECTORY / f"{commit}.tar.xz")


def check(commit: str, binary: Path) -> list[str]:
    """Takes both clusters through an upgrade, a rotation and an erasure, and describes what went wrong."""
    with data_directories.reserve_endpoint(), scratch(binary) as cluster:
        data_directories.unpack(cluster, commit, DIRECTORY)
        blobs, holds = cluster.directory / "blobs", {}
        originals = set(blobs.glob("*-apps/*/*"))
        with _running(cluster, "copy", has_store=False):
            holds["agents without a store cannot confirm"] = _doubts(cluster, "no connected agent has a blob store")
            holds["the operator can confirm"] = _erases(cluster, "--from", _RECEIPT, "--assume-gone")

        cluster.cli("cluster", "key", "rotate", "copy.key")
        with _running(cluster, "copy"):
            cluster.raise_level()
            until(lambda: any(not it.suffix for it in set(blobs.glob("*-apps/*/*")) - originals), "the inherited value")
            holds["the original's blob prevents a confirmation"] = _doubts(cluster, "blobs of other clusters")

        with _running(cluster, "original"):
            cluster.raise_level()
            holds["the original reads its values"] = all(_finishes(cluster, it) for it in ("shared", "erased"))
            holds["the original erases them"] = _erases(cluster, "shared", "erased")
            holds["their blobs are gone"] = not any(it.exists() for it in originals)

        key = cluster.directory / "copy.key"
        key.write_text(key.read_text().split()[0])
        with _running(cluster, "copy"):
            holds["the copy reads its value with only its new key"] = _finishes(cluster, "shared")
            holds["the copy confirms its erasure"] = _erases(cluster, "--from", _RECEIPT)
        return [f"expected: {text}" for text, is_true in holds.items() if not is_true]


@contextmanager
def _running(cluster: Scratch, name: str, *, has_store: bool = True) -> Iterator[None]:
    """Runs the node and the agent of one cluster, with its key if it has one, and then kills them."""
    if (key := cluster.directory / f"{name}.key").exists():
        cluster.environment["REKINDLE_KEY_FILE"] = str(key)
    node, agent = _NODE_IDS[name], f"{name}-agent"
    peers = f"--peers={node}={cluster.endpoints[0]}"
    cluster.spawn(name, "node", "start", f"--id={node}", f"--data-dir={name}", peers, LONG_LEASE)
    cluster.add_agent(agent, *([workflow_sessions.blob_store(cluster)] if has_store else []))
    yield
    cluster.kill(agent, name)


def _rent(cluster: Scratch, session: str) -> None:
    sessions.start(cluster, "lockers.rent", session)
    sessions.wait_for_question(cluster, session)
    sessions.wait_for_status(cluster, session, "waiting")


def _finishes(cluster: Scratch, session: str) -> bool:
    sessions.approve(cluster, session)
    sessions.wait_for_status(cluster, session, "completed", "failed", "paused")
    return sessions.show(cluster, session).get("result") is True


def _erases(cluster: Scratch, *arguments: str) -> bool:
    return cluster.run("session", "erase", *arguments, "--wait=30s").returncode == 0


def _doubts(cluster: Scratch, reason: str) -> bool:
    """Whether the repeated erasure fails. It may do so for another reason until the agent has connected."""

    def outcome() -> str:
        done = cluster.run("session", "erase", "--from", _RECEIPT, "--wait=1ms")
        return "confirmed" if done.returncode == 0 else "doubted" if reason in done.stdout else ""

    return until(outcome, f"an erasure to report that {reason}") == "doubted"
