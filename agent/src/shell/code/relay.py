"""The first process of a worker's container. A container inherits no socket, so frames cross on standard input and output.

It exits, which ends the container, when the worker exits or the agent closes standard input. It stops the container's other
processes while the agent's lease is expired.
"""

import contextlib
import importlib.util
import os
import pwd
import queue
import signal
import socket
import subprocess
import sys
import tempfile
import threading
import time

CHUNK_BYTES = 1 << 20
LEASE_CHECK_SECONDS = 0.05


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


def enforce_lease(lease: int, worker: int) -> None:
    """`lease` is the descriptor of a file with the end of the lease, in milliseconds on the boot clock."""
    # With `--init` or `--pid=host`, only the worker's process group is known to belong to this container.
    processes = -1 if os.getpid() == 1 else -worker
    was_expired = False
    while True:
        left = int.from_bytes(os.pread(lease, 8, 0), "little") / 1000 - time.clock_gettime(time.CLOCK_BOOTTIME)
        if left <= 0 or was_expired:
            with contextlib.suppress(ProcessLookupError):
                os.kill(processes, signal.SIGSTOP if left <= 0 else signal.SIGCONT)
        was_expired = left <= 0
        time.sleep(LEASE_CHECK_SECONDS if was_expired else min(left, LEASE_CHECK_SECONDS))


def main(package: str, sources: str, lease_file: str, program: str, *arguments: str) -> int:
    environment = dict(os.environ, REKINDLE_WORKER_FD="0", **identity())
    if arguments[:2] == ("-m", "rekindle"):
        program = sys.executable
        spec = importlib.util.find_spec("rekindle")
        path = [sources, os.environ.get("PYTHONPATH"), None if spec and spec.origin else package]
        environment["PYTHONPATH"] = ":".join(filter(None, path))
    elif not os.path.exists(program):
        program = os.path.basename(program)
    ours, theirs = socket.socketpair()
    lease = os.open(lease_file, os.O_RDONLY)
    worker = subprocess.Popen(
        [program, *arguments], stdin=theirs.fileno(), stdout=sys.stderr, env=environment, start_new_session=True
    )
    threading.Thread(target=enforce_lease, args=(lease, worker.pid), daemon=True).start()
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
