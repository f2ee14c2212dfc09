"""A data directory in which the Python SDK of each release has left an order that owes a partial refund, and the check that none pays too much.

One binary writes the archive. It hosts each SDK once for each of its editions.
"""

import io
import subprocess
import tarfile
from pathlib import Path

from ..scratch import LONG_LEASE, Scratch, scratch
from . import data_directories, sessions, workflow_sessions

DIRECTORY = data_directories.DIRECTORY / "refunds"
# The number of editions of each release that has compensations as closures.
_SDKS = {"be91d4be": 1, "fe7b329e": 1, "acd68799": 2, "4e215796": 3, "cad44a49": 3, "cf139602": 3, "5705ef55": 1}
_ORDERS = {f"{commit}-{edition}": (commit, edition) for commit, count in _SDKS.items() for edition in range(1, count + 1)}


def releases() -> list[str]:
    """The commits that have an archive."""
    return data_directories.releases(DIRECTORY)


def write(commit: str, binary: Path) -> None:
    """Has the binary of a release write its archive. The SDKs come from git."""
    with data_directories.reserve_endpoint(), scratch(binary) as cluster:
        data_directories.prepare(cluster, commit)
        sessions.copy_workload(cluster, "front-desk")
        source = (cluster.directory / "front-desk/returns.py").read_text()
        for release in _SDKS:
            cluster.environment["PYTHONPATH"] = str(extract_sdk(cluster, release))
            cluster.add_node(LONG_LEASE, "--offload-after=1s")
            cluster.add_agent("west", workflow_sessions.blob_store(cluster))
            for order, (owner, edition) in _ORDERS.items():
                if owner == release:
                    _leave_waiting(cluster, source, order, edition)
            cluster.stop("west")
            cluster.kill("node")
        data_directories.pack(cluster, ["node", "blobs", "steps"], DIRECTORY / f"{commit}.tar.xz")


def check(commit: str, binary: Path) -> list[str]:
    """Lets each order fail at the newest level, and describes those that neither refund what they owe nor pause before the refund."""
    with data_directories.reserve_endpoint(), scratch(binary) as cluster:
        data_directories.unpack(cluster, commit, DIRECTORY)
        cluster.add_node(LONG_LEASE)
        cluster.add_agent("west", workflow_sessions.blob_store(cluster))
        cluster.raise_level()
        orders = _orders(commit)
        for order in orders:
            sessions.approve(cluster, order)
        return [wrong for order in orders if (wrong := _judge(cluster, order))]


def extract_sdk(cluster: Scratch, release: str) -> Path:
    """Takes the Python packages of a release from git, and returns their directory."""
    command = ["git", "archive", f"{release}:clients/python"]
    files = subprocess.run(command, cwd=Path(__file__).parents[3], capture_output=True, check=True).stdout
    with tarfile.open(fileobj=io.BytesIO(files)) as archive:
        archive.extractall(cluster.directory / release)
    return cluster.directory / release


def _orders(commit: str) -> list[str]:
    """Those in the archive of a release, which has no later SDK."""
    sdks = list(_SDKS)
    return [order for order, (owner, _) in _ORDERS.items() if sdks.index(owner) <= sdks.index(commit)]


def _leave_waiting(cluster: Scratch, source: str, order: str, edition: int) -> None:
    arguments = f'"returns-{order}"' + (f", edition={edition}" if edition > 1 else "")
    cluster.write("front-desk/returns.py", source.replace('"returns"', arguments))
    workflow_sessions.deploy_copy(cluster, "returns")
    sessions.start(cluster, f"returns-{order}.order", order)
    sessions.wait_for_question(cluster, order)
    sessions.wait_for_status(cluster, order, "waiting")


def _judge(cluster: Scratch, order: str) -> str:
    sessions.wait_for_status(cluster, order, "completed", "failed", "paused")
    shown = sessions.show(cluster, order)
    status, reason = shown["status"], shown.get("reason") or ""
    _charge, *refunds = sessions.steps(cluster.directory / "steps", order)
    has_refunded = (status, refunds) == ("failed", ["refund 40"])
    has_paused = (status, refunds) == ("paused", []) and "`shipped`" in reason
    return "" if has_refunded or has_paused else f"`{order}` is {status} after {refunds} ({reason})"
