"""Starts the `rekindle` binary as a test's cluster, and talks to it over pipes. It runs a real state machine and agent core in virtual
time.

`frontends/local/src/search/messages.rs` defines the frames of instance 0. All others are those of worker protocol 2.
"""

from __future__ import annotations

import contextlib
import json
import os
import subprocess
from typing import Any, NamedTuple

from ..errors import AppError
from ..machines import find_binary
from ..worker.transport import Header
from ..worker.transport.connection import PREFIX


class Frame(NamedTuple):
    """A frame in either direction."""

    instance: int
    header: Header
    body: bytes = b""


class Cluster:
    """One process, which directs all runs of a test."""

    def __init__(self) -> None:
        self._binary = _engine()[0]
        self._process = start_stand_in("search")
        assert self._process.stdin is not None and self._process.stdout is not None
        self._input, self._output = self._process.stdin, self._process.stdout

    def close(self) -> None:
        """Ends the process."""
        self._process.kill()
        with contextlib.suppress(OSError):
            self._input.close()
        self._output.close()
        self._process.wait()

    def request(self, kind: str, body: bytes = b"", /, **fields: Any) -> None:
        """Queues a frame for the search itself."""
        self.send(Frame(0, {"type": kind, **fields}, body))

    def send(self, frame: Frame) -> None:
        """Queues a frame."""
        header, body = json.dumps(frame.header).encode(), frame.body
        # The next `read` reports a broken pipe.
        with contextlib.suppress(BrokenPipeError):
            self._input.write(PREFIX.pack(frame.instance, len(header), len(body)) + header)
            self._input.write(body)

    def read(self) -> Frame:
        """Writes the queued frames, and waits for the binary's next one."""
        with contextlib.suppress(BrokenPipeError):
            self._input.flush()
        instance, header_bytes, body_bytes = PREFIX.unpack(self._read(PREFIX.size))
        return Frame(instance, json.loads(self._read(header_bytes)), self._read(body_bytes))

    def _read(self, count: int) -> bytes:
        data = self._output.read(count)
        if len(data) < count:
            raise AppError(
                f"{self._binary} exited with status {self._process.wait()} during the test; "
                "use the binary of the same release as this package"
            )
        return data


def start_stand_in(kind: str) -> subprocess.Popen[bytes]:
    """Starts `rekindle stand-in KIND` with pipes as its standard input and output."""
    command, pipe = _engine(), subprocess.PIPE
    try:
        # In its own session it outlives a Ctrl-C that only interrupts the debugger.
        return subprocess.Popen([*command, "stand-in", kind], stdin=pipe, stdout=pipe, start_new_session=True)
    except OSError as error:
        raise AppError(f"cannot run {command[0]}: {error.strerror}") from None


def _engine() -> list[str]:
    """The binary, or a container with it. That needs no mounts, and exits with its input."""
    if image := os.environ.get("REKINDLE_TEST_IMAGE"):
        return ["docker", "run", "--rm", "--interactive", "--network=none", "--log-driver=none", image]
    try:
        return [find_binary()]
    except AppError as error:
        raise AppError(f"{error}\nhint: on Windows, set REKINDLE_TEST_IMAGE to Rekindle's image") from None
