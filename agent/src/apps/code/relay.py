"""The first process of a worker's container. A container inherits no socket, so frames cross on standard input and output.

It exits, which ends the container, when the worker exits or the agent closes standard input.
"""

import contextlib
import importlib.util
import os
import pwd
import queue
import socket
import subprocess
import sys
import tempfile
import threading

CHUNK_BYTES = 1 << 20


def identity() -> dict[str, str]:
    """A user name and a writable home. The container runs as the agent's user, whom the image may not know."""
    try:
        name, default_home = (entry := pwd.getpwuid(os.getuid())).pw_name, entry.pw_dir
    except KeyError:
        name, default_home = "rekindle", "/"
    user, home = os.environ.get("USER") or name, os.environ.get("HOME") or default_home
    if home == "/" or (home == default_home and not os.access(home, os.W_OK)):
        # A read-only container may have no temporary directory.
        with contextlib.suppress(OSError):
            home = tempfile.mkdtemp(prefix="home-")
    return {"USER": user, "LOGNAME": os.environ.get("LOGNAME") or user, "HOME": home}


def main(package: str, program: str, *arguments: str) -> int:
    environment = dict(os.environ, REKINDLE_WORKER_FD="0", **identity())
    if arguments[:2] == ("-m", "rekindle"):
        program = sys.executable
        spec = importlib.util.find_spec("rekindle")
        if not (spec and spec.origin):
            environment["PYTHONPATH"] = ":".join(filter(None, [os.environ.get("PYTHONPATH"), package]))
    elif not os.path.exists(program):
        program = os.path.basename(program)
    ours, theirs = socket.socketpair()
    worker = subprocess.Popen([program, *arguments], stdin=theirs.fileno(), stdout=sys.stderr, env=environment)
    theirs.close()
    # Reading never waits for the worker, so that a worker which hangs still ends with its agent.
    pending: queue.SimpleQueue[bytes] = queue.SimpleQueue()

    def read() -> None:
        while chunk := os.read(0, CHUNK_BYTES):
            pending.put(chunk)
        os._exit(1)

    def deliver() -> None:
        try:
            while True:
                ours.sendall(pending.get())
        except OSError:
            return

    def answer() -> None:
        try:
            while chunk := ours.recv(CHUNK_BYTES):
                sys.stdout.buffer.write(chunk)
                sys.stdout.buffer.flush()
        except OSError:
            return

    threads = [threading.Thread(target=target, daemon=True) for target in (read, deliver, answer)]
    for thread in threads:
        thread.start()
    # As process 1, it also reaps orphans.
    while (ended := os.wait())[0] != worker.pid:
        pass
    threads[-1].join(timeout=1)
    status = os.waitstatus_to_exitcode(ended[1])
    return status if status >= 0 else 128 - status


if __name__ == "__main__":
    os._exit(main(*sys.argv[1:]))
