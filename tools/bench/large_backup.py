"""Fills a node with history, backs it up, restores it, and checks the peak memory of each process.

    PYTHONPATH=clients/python python -m tools.bench.large_backup target/release/rekindle --gib 5

It needs free disk space of about four times the history, in `--directory`, and deletes everything afterwards.
"""

import argparse
import json
import os
import random
import re
import sys
import time
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory

import rekindle
from tools.cluster import Cluster

MIB = 1 << 20
# A finished session stores its input twice: in its details, and with its journals.
INPUT_BYTES = MIB
RECORD_BYTES = 2 * INPUT_BYTES
# The input of one session in so many is compared after the restore.
SAMPLE_EVERY = 16
APP = """import rekindle

app = rekindle.App("archive")


@app.workflow
async def keep(ctx, data: bytes): ...
"""


def content(number: int) -> bytes:
    """Incompressible, and different for each session."""
    return random.Random(number).randbytes(INPUT_BYTES)


class Site:
    """Runs one node at a time, and records the peak memory of processes."""

    def __init__(self, cluster: Cluster) -> None:
        self.cluster = cluster
        self.directory = cluster.directory
        (self.endpoint,) = cluster.endpoints
        # By what was measured.
        self.peaks_mib: dict[str, int] = {}

    def run(self, *arguments: str) -> int:
        """Returns the peak memory of a command that has to succeed."""
        process = self.cluster.spawn("command", *arguments)
        _, status, usage = os.wait4(process.pid, 0)
        process.returncode = os.waitstatus_to_exitcode(status)
        if process.returncode != 0:
            sys.exit(f"error: `rekindle {' '.join(arguments)}` failed:\n{self.cluster.log_tail('command')}")
        return usage.ru_maxrss // 1024

    def measure(self, verb: str, *arguments: str) -> None:
        began = time.monotonic()
        self.peaks_mib[verb] = self.run("cluster", "snapshot", verb, "backup", *arguments)
        print(f"{verb}: {time.monotonic() - began:.0f} s", file=sys.stderr)

    @contextmanager
    def node(self, number: int, data: str) -> Iterator[tuple[Path, rekindle.Client]]:
        """Yields the directory of its process in /proc, and a client."""
        peers = f"{number}={self.endpoint}"
        process = self.cluster.spawn(number, "node", "start", f"--id={number}", "--data-dir", data, "--peers", peers)
        try:
            with self.cluster.client() as client:
                yield Path(f"/proc/{process.pid}"), client
        finally:
            self.cluster.kill(number)


def peak_mib(process: Path) -> int:
    (kib,) = re.findall(r"VmHWM:\s*(\d+)", (process / "status").read_text())
    return int(kib) // 1024


def fill_and_save(site: Site, sessions: int) -> None:
    with site.node(1, "original") as (process, client):
        (site.directory / "app").mkdir()
        (site.directory / "app/app.py").write_text(APP)
        site.run("deploy", "app/app.py")
        for number in range(sessions):
            client.start("archive", content(number), id=f"s{number}", delay="1d").terminate()
        # Resets the peak to the current size.
        (process / "clear_refs").write_text("5")
        site.peaks_mib["node before save"] = peak_mib(process)
        site.measure("save")
        site.peaks_mib["node during save"] = peak_mib(process)


def restore_and_compare(site: Site, sessions: int) -> None:
    site.measure("restore", "--data-dir=restored", f"--at={site.endpoint}")
    with site.node(2, "restored") as (process, client):
        if {session.id for session in client.list()} != {f"s{number}" for number in range(sessions)}:
            sys.exit("error: the restored cluster has other sessions")
        for number in range(0, sessions, SAMPLE_EVERY):
            if client.session(f"s{number}").status().input != content(number):
                sys.exit(f"error: session s{number} has another input after the restore")
        site.peaks_mib["restored node"] = peak_mib(process)


def main() -> None:
    parser = argparse.ArgumentParser(description="Back up and restore a large history, and check the peak memory.")
    parser.add_argument("binary", type=Path)
    parser.add_argument("--gib", type=float, default=5, help="the size of the history")
    parser.add_argument("--limit-mib", type=int, default=1024, help="the most memory that any process may use")
    parser.add_argument("--directory", type=Path, help="where the data goes; by default, the temporary directory")
    arguments = parser.parse_args()
    history_bytes = int(arguments.gib * 1024 * MIB)
    sessions = -(-history_bytes // RECORD_BYTES)
    with (
        TemporaryDirectory(prefix="large-backup-", dir=arguments.directory) as directory,
        closing(Cluster(Path(directory), nodes=1, program=arguments.binary.resolve())) as cluster,
    ):
        site = Site(cluster)
        fill_and_save(site, sessions)
        file_bytes = (site.directory / "backup").stat().st_size
        if file_bytes < history_bytes:
            sys.exit(f"error: the backup has only {file_bytes} bytes")
        site.measure("verify")
        restore_and_compare(site, sessions)
    print(json.dumps({"sessions": sessions, "backup_mib": file_bytes // MIB, "peak_mib": site.peaks_mib}))
    if max(site.peaks_mib.values()) > arguments.limit_mib:
        sys.exit(f"error: a process used more than {arguments.limit_mib} MiB")


if __name__ == "__main__":
    main()
