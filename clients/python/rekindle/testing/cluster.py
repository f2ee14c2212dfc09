"""The pipe to the `rekindle` binary, which runs a real state machine and agent core in virtual time.

`local/src/simulated/messages.rs` defines the frames of instance 0. All others are those of worker protocol 2.
"""

from __future__ import annotations

import contextlib
import hashlib
import json
import subprocess
import tempfile
from pathlib import Path
from typing import Any, NamedTuple

from ..errors import AppError
from ..machines import find_binary
from ..worker.connection import PREFIX, Header

# The Raft log holds no larger value. An agent passes the state machine a reference to it, and so does a test.
INLINE_BYTES = 4 << 20
_REFERENCE = b"\0rekindle.testing/"


class Frame(NamedTuple):
    """A frame in either direction."""

    instance: int
    header: Header
    body: bytes = b""


class Cluster:
    """One process, which serves one run after another."""

    def __init__(self) -> None:
        self.next_ms: int | None = None
        """When something happens without a frame from a role, as of the last `sync`."""
        self._binary = find_binary()
        try:
            # In its own session it outlives a Ctrl-C that only interrupts the debugger.
            self._process = subprocess.Popen(
                [self._binary, "stand-in", "cluster"],
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                start_new_session=True,
            )
        except OSError as error:
            raise AppError(f"cannot run {self._binary}: {error.strerror}") from None
        assert self._process.stdin is not None and self._process.stdout is not None
        self._input, self._output = self._process.stdin, self._process.stdout
        self._values: tempfile.TemporaryDirectory[str] | None = None

    def close(self) -> None:
        """Ends the process and deletes the large values."""
        self._process.kill()
        with contextlib.suppress(OSError):
            self._input.close()
        self._output.close()
        self._process.wait()
        if self._values is not None:
            self._values.cleanup()

    def request(self, kind: str, body: bytes = b"", /, **fields: Any) -> None:
        """Queues a frame for the cluster itself."""
        self.send(Frame(0, {"type": kind, **fields}, body))

    def send(self, frame: Frame) -> int:
        """Queues a frame. Returns how many bytes of its body a reference has replaced."""
        header, body = json.dumps(frame.header).encode(), self._store(frame.body)
        # The next `sync` reports a broken pipe.
        with contextlib.suppress(BrokenPipeError):
            self._input.write(PREFIX.pack(frame.instance, len(header), len(body)) + header)
            self._input.write(body)
        return len(frame.body) - len(body)

    def sync(self) -> list[Frame]:
        """Returns everything that follows from the queued frames without time passing."""
        self.request("sync")
        with contextlib.suppress(BrokenPipeError):
            self._input.flush()
        frames: list[Frame] = []
        while True:
            instance, header_bytes, body_bytes = PREFIX.unpack(self._read(PREFIX.size))
            header = json.loads(self._read(header_bytes))
            if not instance and header["type"] == "synced":
                self.next_ms = header["next"]
                return frames
            frames.append(Frame(instance, header, self._load(self._read(body_bytes))))

    def refusal(self) -> str | None:
        """Like `sync`, but returns only why a queued request was refused."""
        return next((header["message"] for _, header, _ in self.sync() if header["type"] == "refused"), None)

    def _read(self, count: int) -> bytes:
        data = self._output.read(count)
        if len(data) < count:
            raise AppError(
                f"{self._binary} exited with status {self._process.wait()} during the test; "
                "use the binary of the same release as this package"
            )
        return data

    def _store(self, body: bytes) -> bytes:
        if len(body) <= INLINE_BYTES and not body.startswith(_REFERENCE):
            return body
        if self._values is None:
            self._values = tempfile.TemporaryDirectory(prefix="rekindle-test-")
        path = Path(self._values.name, hashlib.sha256(body).hexdigest())
        if not path.exists():
            path.write_bytes(body)
        return _REFERENCE + path.name.encode()

    def _load(self, body: bytes) -> bytes:
        if self._values is None or not body.startswith(_REFERENCE):
            return body
        return Path(self._values.name, body.removeprefix(_REFERENCE).decode()).read_bytes()
