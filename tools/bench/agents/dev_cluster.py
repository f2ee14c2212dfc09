"""`rekindle dev` on free ports, and the CPU time that it takes."""

import contextlib
import json
import subprocess
import sys
import threading
from collections.abc import Iterator
from pathlib import Path

import psutil

import rekindle
from rekindle.machines import find_binary


def cpu_seconds(*roots: psutil.Process) -> float:
    """Returns the CPU time of some processes and their descendants, including those that have ended."""
    total = 0.0
    for process in (member for root in roots for member in [root, *root.children(recursive=True)]):
        with contextlib.suppress(psutil.NoSuchProcess):
            total += sum(process.cpu_times()[:4])
    return total


@contextlib.contextmanager
def serve(app: Path) -> Iterator[rekindle.Client]:
    """Yields a client of a new cluster on which the app is deployed."""
    addresses = ["--endpoints", ",".join(["127.0.0.1:0"] * 3), "--web", "127.0.0.1:0"]
    command = [find_binary(), "dev", str(app), *addresses, "-o", "json"]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as process:
        try:
            assert process.stdout is not None
            if not (ready := process.stdout.readline()):
                sys.exit("`rekindle dev` did not start")
            threading.Thread(target=process.stdout.read, daemon=True).start()
            with rekindle.Client(json.loads(ready)["endpoints"]) as client:
                yield client
        finally:
            process.terminate()
