"""Runs the subprocesses of the roles' event loop with threads on Windows, where a selector can wait for neither pipes nor processes."""

from __future__ import annotations

import asyncio
import contextlib
import queue
import subprocess
import threading
from collections.abc import Callable
from functools import partial
from typing import IO, Any

from .loops import post

_READ_BYTES = 64 << 10
_STDIN = 0


class ThreadedSubprocessLoop(asyncio.SelectorEventLoop):
    """Gives each subprocess a thread, and each of its pipes another."""

    async def subprocess_exec(self, protocol_factory: Any, program: Any, *args: Any, **options: Any) -> Any:
        """Serves `asyncio.create_subprocess_exec`."""
        return self._spawn(protocol_factory(), [program, *args], options)

    async def subprocess_shell(self, protocol_factory: Any, cmd: Any, **options: Any) -> Any:
        """Serves `asyncio.create_subprocess_shell`."""
        return self._spawn(protocol_factory(), cmd, options | {"shell": True})

    def _spawn(self, protocol: asyncio.SubprocessProtocol, command: Any, options: dict[str, Any]) -> Any:
        if any(options.get(name) for name in ("text", "universal_newlines", "encoding", "errors", "bufsize")):
            raise ValueError("the pipes of an asyncio subprocess carry unbuffered bytes")
        options = dict.fromkeys(("stdin", "stdout", "stderr"), subprocess.PIPE) | options | {"bufsize": 0}
        transport = _Transport(self, protocol, subprocess.Popen(command, **options))
        protocol.connection_made(transport)
        return transport, protocol


def _in_thread(body: Callable[[], object]) -> None:
    threading.Thread(target=body, name="rekindle-subprocess", daemon=True).start()


class _Closable(asyncio.BaseTransport):
    _is_closing = False

    def is_closing(self) -> bool:
        return self._is_closing


class _Transport(_Closable, asyncio.SubprocessTransport):
    def __init__(self, loop: asyncio.AbstractEventLoop, protocol: asyncio.SubprocessProtocol, process: subprocess.Popen[bytes]) -> None:
        super().__init__({"subprocess": process})
        self.loop, self.protocol = loop, protocol
        self._process = process
        self._returncode: int | None = None
        self._exited = asyncio.Event()
        files = enumerate((process.stdin, process.stdout, process.stderr))
        self._pipes = {fd: _Input(self, file) if fd == _STDIN else _Output(self, file, fd) for fd, file in files if file}
        self._open = set(self._pipes)
        _in_thread(lambda: post(loop, partial(self._on_exit, process.wait())))

    def get_pid(self) -> int:
        return self._process.pid

    def get_returncode(self) -> int | None:
        return self._returncode

    def get_pipe_transport(self, fd: int) -> asyncio.BaseTransport | None:
        return self._pipes.get(fd)

    def send_signal(self, signal: int) -> None:
        self._process.send_signal(signal)

    def terminate(self) -> None:
        self._process.terminate()

    def kill(self) -> None:
        self._process.kill()

    def close(self) -> None:
        self._is_closing = True
        for pipe in self._pipes.values():
            pipe.close()
        self.kill()

    def on_pipe_closed(self, fd: int, error: OSError | None) -> None:
        self._open.remove(fd)
        self.protocol.pipe_connection_lost(fd, error)
        self._finish_if_done()

    def _on_exit(self, returncode: int) -> None:
        self._returncode = returncode
        if _STDIN in self._pipes:
            self._pipes[_STDIN].close()
        self.protocol.process_exited()
        self._exited.set()
        self._finish_if_done()

    def _finish_if_done(self) -> None:
        if self._returncode is not None and not self._open:
            self.protocol.connection_lost(None)

    async def _wait(self) -> int | None:
        """`Process.wait` calls this."""
        await self._exited.wait()
        return self._returncode


class _Output(_Closable, asyncio.ReadTransport):
    """Reads one chunk at a time, so that the protocol can pause it."""

    def __init__(self, owner: _Transport, file: IO[bytes], fd: int) -> None:
        super().__init__()
        self._owner, self._file, self._fd = owner, file, fd
        self._is_paused = False
        self._may_read = threading.Event()
        _in_thread(self._read)

    def pause_reading(self) -> None:
        self._is_paused = not self._is_closing

    def resume_reading(self) -> None:
        if self._is_paused:
            self._is_paused = False
            self._may_read.set()

    def close(self) -> None:
        self._is_closing = True
        self.resume_reading()

    def _read(self) -> None:
        with contextlib.suppress(OSError), self._file:
            while not self._is_closing and (data := self._file.read(_READ_BYTES)):
                self._may_read.clear()
                if not post(self._owner.loop, partial(self._deliver, data)):
                    return
                self._may_read.wait()
        post(self._owner.loop, partial(self._owner.on_pipe_closed, self._fd, None))

    def _deliver(self, data: bytes) -> None:
        self._owner.protocol.pipe_data_received(self._fd, data)
        if not self._is_paused:
            self._may_read.set()


class _Input(_Closable, asyncio.WriteTransport):
    """The protocol is paused while anything is unwritten."""

    def __init__(self, owner: _Transport, file: IO[bytes]) -> None:
        super().__init__()
        self._owner, self._file = owner, file
        self._chunks: queue.SimpleQueue[bytes] = queue.SimpleQueue()
        self._unwritten_bytes = 0
        _in_thread(self._write)

    def write(self, data: Any) -> None:
        chunk = bytes(data)
        if self._is_closing or not chunk:
            return
        if not self._unwritten_bytes:
            self._owner.protocol.pause_writing()
        self._unwritten_bytes += len(chunk)
        self._chunks.put(chunk)

    def get_write_buffer_size(self) -> int:
        return self._unwritten_bytes

    def can_write_eof(self) -> bool:
        return True

    def close(self) -> None:
        self._is_closing = True
        self._chunks.put(b"")

    write_eof = abort = close

    def _write(self) -> None:
        error = None
        try:
            with self._file:
                while chunk := self._chunks.get():
                    rest = memoryview(chunk)
                    while rest:
                        rest = rest[self._file.write(rest) :]
                    post(self._owner.loop, partial(self._on_written, len(chunk)))
        except OSError:
            # Windows reports a closed pipe as an invalid argument.
            self._is_closing, error = True, BrokenPipeError()
        post(self._owner.loop, partial(self._owner.on_pipe_closed, _STDIN, error))

    def _on_written(self, count: int) -> None:
        self._unwritten_bytes -= count
        if not self._unwritten_bytes:
            self._owner.protocol.resume_writing()
