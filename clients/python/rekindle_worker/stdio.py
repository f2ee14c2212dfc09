"""Standard input and output, which belong to the supervisor: kept for its lines alone.

A worker's program, its libraries and the programs that it starts may print and read as they like. So the two pipes to the
supervisor get descriptors of their own, which no other program inherits. In their places stand standard error, which goes
to the supervisor's log, and an empty input.
"""

import io
import os
import stat
import sys

from .errors import Misuse
from .lines import LONGEST

_CHUNK = 1 << 16
_taken = False


class Input:
    """The lines that the supervisor writes.

    Not a buffered file: those abort the interpreter if it ends while a thread waits in one.
    """

    def __init__(self, descriptor: int) -> None:
        self._descriptor = descriptor
        self._read = bytearray()

    def readline(self) -> bytes:
        """The next line with its end; without it at the end of the input, or if the line is too long."""
        searched = 0
        while True:
            end = self._read.find(b"\n", searched) + 1
            searched = len(self._read)
            if not end and searched <= LONGEST:
                chunk = os.read(self._descriptor, _CHUNK)
                self._read += chunk
                if chunk:
                    continue
            line = bytes(self._read[: end or None])
            del self._read[: len(line)]
            return line

    def close(self) -> None:
        """Closes it in this process."""
        os.close(self._descriptor)


class Output:
    """Where lines to the supervisor are written."""

    def __init__(self, descriptor: int) -> None:
        self._descriptor = descriptor

    def write(self, line: bytes) -> None:
        """Writes a whole line at once: nothing is left in a buffer that a forked process could write again."""
        rest = memoryview(line)
        while rest:
            rest = rest[os.write(self._descriptor, rest) :]

    def close(self) -> None:
        """Closes it in this process."""
        os.close(self._descriptor)


def take_over() -> tuple[Input, Output]:
    """Takes standard input and output for the supervisor's lines. From now on `print` writes to standard error."""
    global _taken
    if _taken:
        raise Misuse("this process already has a worker: call `Worker.start` once and reuse its result")
    for descriptor, name in ((0, "input"), (1, "output")):
        # A terminal or /dev/null is a device, pipes and files are none.
        if not _is_open(descriptor) or stat.S_ISCHR(os.fstat(descriptor).st_mode):
            raise Misuse(
                f"standard {name} is not connected to an agent; start workers with `rekindle run FILE.toml`, "
                "or test them without an agent using `rekindle_worker.testing`"
            )
    _taken = True
    lines = Input(os.dup(0)), Output(os.dup(1))
    empty = os.open(os.devnull, os.O_RDWR)
    os.dup2(empty, 0)
    os.dup2(2 if _is_open(2) else empty, 1)
    os.close(empty)
    if isinstance(sys.stdout, io.TextIOWrapper):
        # What was printed before comes out here too. Like standard error: line by line, and whatever characters there are.
        sys.stdout.reconfigure(line_buffering=True, errors="backslashreplace")
    return lines


def _is_open(descriptor: int) -> bool:
    try:
        os.fstat(descriptor)
    except OSError:
        return False
    return True
