"""A data directory in which a release has imported the sessions of `deployment_directories`, and the check that a build continues them.

Some sessions have only the imported checkpoints. The others have continued from those, and stand late in their third sale again.
"""

from pathlib import Path

from ..scratch import scratch
from . import data_directories, deployment_directories

DIRECTORY = data_directories.DIRECTORY / "imported"


def releases() -> list[str]:
    """The commits that have an archive."""
    return data_directories.releases(DIRECTORY)


def write(commit: str, binary: Path) -> None:
    """Has the binary of a release write its archive."""
    with data_directories.reserve_endpoint(), scratch(binary) as cluster:
        deployment_directories.unpack(cluster)
        deployment_directories.leave_imported(cluster)
        data_directories.pack(cluster, ["node", "west", "blobs", "steps", "upgraded"], DIRECTORY / f"{commit}.tar.xz")


def check(commit: str, binary: Path) -> list[str]:
    """Opens the archive of a release, completes its sessions at the newest level, and describes what went wrong."""
    with data_directories.reserve_endpoint(), scratch(binary) as cluster:
        cluster.endpoints = [data_directories.ENDPOINT]
        data_directories.extract(cluster, DIRECTORY / f"{commit}.tar.xz")
        deployment_directories.start_at_highest_level(cluster)
        return [f"expected: {text}" for text, holds in deployment_directories.complete(cluster).items() if not holds]
