"""Attached workers under a supervisor."""

import signal
import subprocess
import threading
from pathlib import Path
from typing import TYPE_CHECKING

from .commands import Argument, Commands

if TYPE_CHECKING:
    from typing import Self

_POLL_INTERVAL = 0.05


class Supervisor:
    """Keeps `rekindle worker ARGUMENTS` running for the duration of a `with` block.

    Args:
        log: Receives the output of each process.
        thaw_after: Seconds after which a process that has stopped itself continues.
    """

    def __init__(self, cluster: Commands, log: Path, *arguments: Argument, thaw_after: float = 0) -> None:
        self._cluster, self._log, self._thaw_after = cluster, log, thaw_after
        self._command = [str(cluster.binary), "worker", *map(str, arguments)]
        self._closed = threading.Event()
        self._thread = threading.Thread(target=self._supervise, daemon=True)

    def __enter__(self) -> "Self":
        self._process = self._start()
        self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._closed.set()
        self._thread.join()
        self._process.kill()
        self._process.wait()

    def replace(self) -> None:
        """Begins a graceful shutdown. The next process has the cluster's current environment."""
        self._process.terminate()

    def _start(self) -> subprocess.Popen[bytes]:
        with self._log.open("ab") as log:
            environment = dict(self._cluster.environment)
            return subprocess.Popen(self._command, env=environment, stdin=subprocess.DEVNULL, stdout=log, stderr=log)

    def _supervise(self) -> None:
        while not self._closed.wait(_POLL_INTERVAL):
            if self._process.poll() is not None:
                self._process = self._start()
            elif self._thaw_after and self._is_stopped():
                self._closed.wait(self._thaw_after)
                self._process.send_signal(signal.SIGCONT)

    def _is_stopped(self) -> bool:
        try:
            return Path(f"/proc/{self._process.pid}/stat").read_text().rpartition(") ")[2].startswith("T")
        except OSError:
            return False
