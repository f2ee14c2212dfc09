"""The embedded cluster of `rekindle dev`."""

import json
import queue
import subprocess
import threading
from pathlib import Path
from typing import IO, Any, TYPE_CHECKING

from .commands import Commands
from .errors import ClusterError
from .ports import Ports
from .waiting import TIMEOUT

if TYPE_CHECKING:
    from typing import Self


class Dev(Commands):
    """Runs `rekindle dev FILE FLAGS` for the duration of a `with` block.

    Attributes:
        web: The URL of the web UI.
        errors: The lines of its standard error so far.
    """

    def __init__(
        self, file: str | Path, *flags: str, nodes: int = 1, program: Path | None = None, **variables: str
    ) -> None:
        super().__init__(program=program)
        self.environment |= variables
        self.errors: list[str] = []
        self._ports = Ports()
        endpoints = ",".join(self._ports.reserve() for _ in range(nodes))
        self._arguments = ["dev", str(file), "--endpoints", endpoints, "--web", "127.0.0.1:0", "-o", "json", *flags]
        self._events: queue.Queue[dict[str, Any]] = queue.Queue()

    def __enter__(self) -> "Self":
        pipe = subprocess.PIPE
        self.process = subprocess.Popen(
            [self.binary, *self._arguments], env=self.environment, stdin=pipe, stdout=pipe, stderr=pipe, text=True
        )
        try:
            threading.Thread(target=self._read_events, args=[self.process.stdout], daemon=True).start()
            threading.Thread(target=self._read_errors, args=[self.process.stderr], daemon=True).start()
            ready = self.event()
            self.endpoints = ready["endpoints"]
            self.web: str = ready["web"]
        except BaseException:
            self.__exit__()
            raise
        return self

    def __exit__(self, *_: object) -> None:
        self.process.terminate()
        try:
            self.process.wait(TIMEOUT)
        finally:
            self.process.kill()
            self._ports.close()
            if self.process.stdin:
                self.process.stdin.close()

    def event(self) -> dict[str, Any]:
        """Waits for the next event that the command prints."""
        event = self._events.get(timeout=TIMEOUT)
        if "event" not in event:
            raise ClusterError(f"`rekindle dev` exited: {event}\n{''.join(self.errors)}")
        return event

    def _read_events(self, output: IO[str]) -> None:
        with output:
            for line in output:
                self._events.put(json.loads(line))
        self._events.put({})

    def _read_errors(self, output: IO[str]) -> None:
        with output:
            for line in output:
                self.errors.append(line)
