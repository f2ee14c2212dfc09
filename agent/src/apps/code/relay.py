"""The first process of a worker's container. A container inherits no socket, so frames cross on standard input and output.

It exits, which ends the container, when the worker exits or the agent closes standard input.
"""

import importlib.util
import os
import queue
import socket
import subprocess
import sys
import threading

CHUNK_BYTES = 1 << 20


def main(package: str, program: str, *arguments: str) -> int:
    environment = dict(os.environ, REKINDLE_WORKER_FD="0")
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
