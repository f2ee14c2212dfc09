"""JSON-lines workers for the protocol `Echo`, each of which fails once."""

import os
import resource
import signal
import sys
import time
from pathlib import Path

from rekindle_worker import Worker


def asker(worker: Worker) -> None:
    """Saves its answers as a file, and dies once that file is its checkpoint."""
    saved = Path(worker.checkpoint_path).read_bytes() if worker.checkpoint_path else b"\xff\n"
    while len(saved) < 42:
        if worker.border():
            Path("state").write_bytes(saved)
            worker.save_checkpoint_file("state")
        worker.send("echo", "ask", 0)
        saved += bytes([worker.receive().payload, worker.receive().payload])
        if worker.stored and worker.incarnation == 1:
            os.kill(os.getpid(), signal.SIGKILL)
    worker.send("echo", "stop")
    assert worker.checkpoint_path and saved[:2] == b"\xff\n"
    print("secret", os.environ["TOKEN"], file=sys.stderr)
    worker.output([list(saved[2:4]), resource.getrlimit(resource.RLIMIT_NOFILE)[0]])


def echo(worker: Worker) -> None:
    """Answers with its incarnation, and hangs between its first two answers."""
    print(f"{worker.mode.value} at {worker.base}: {', '.join(worker.next)}", file=sys.stderr)
    if worker.next == ("asker!second",):
        worker.send("asker", "second", worker.incarnation)
    while worker.receive().label == "ask":
        worker.send("asker", "first", worker.incarnation)
        if worker.incarnation == 1:
            time.sleep(3600)
        worker.send("asker", "second", worker.incarnation)


if __name__ == "__main__":
    globals()[sys.argv[1]](Worker.start())
