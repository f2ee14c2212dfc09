"""Encrypted data directories that releases wrote, and the check that a build continues from them.

Each archive has a key file that was rotated once, an erasure's receipt, and a killed node and agent with the sessions of `repair_sessions`.
"""

from pathlib import Path

from ..scratch import LONG_LEASE, Scratch, scratch
from . import data_directories, repair_sessions, workflow_sessions

DIRECTORY = data_directories.DIRECTORY / "encrypted"
_FILES = ["node", "west", "blobs", "key", "steps", repair_sessions.RECEIPT]


def releases() -> list[str]:
    """The commits that have an archive."""
    return data_directories.releases(DIRECTORY)


def write(commit: str, binary: Path) -> None:
    """Has the binary of a release write its archive."""
    with data_directories.reserve_endpoint(), scratch(binary) as cluster:
        data_directories.prepare(cluster, commit)
        cluster.cli("cluster", "key", "create", "key")
        _start(cluster)
        cluster.kill("west", "node")
        cluster.cli("cluster", "key", "rotate", "key")
        _start(cluster, "--offload-after=0s")
        repair_sessions.create(cluster)
        cluster.kill("west", "node")
        data_directories.pack(cluster, _FILES, DIRECTORY / f"{commit}.tar.xz")


def check(commit: str, binary: Path) -> list[str]:
    """Opens the archive of a release, completes its sessions at the newest level, and describes what went wrong."""
    with data_directories.reserve_endpoint(), scratch(binary) as cluster:
        data_directories.unpack(cluster, commit, DIRECTORY)
        web = _start(cluster)
        cluster.raise_level()
        return [f"expected: {text}" for text, holds in repair_sessions.complete(cluster, web).items() if not holds]


def _start(cluster: Scratch, *flags: str) -> str:
    """Returns the address of the HTTP API."""
    web = cluster.ports.reserve()
    cluster.environment["REKINDLE_KEY_FILE"] = str(cluster.directory / "key")
    cluster.add_node("--web", web, "--public-url=http://localhost", LONG_LEASE, *flags)
    cluster.add_agent("west", workflow_sessions.blob_store(cluster))
    return web
