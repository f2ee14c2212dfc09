"""Approves each offer, and checks that it gets each one once. After a large offer, it saves its state as a file."""

import os
from pathlib import Path

from rekindle_worker import Worker

worker = Worker.start()
is_large = worker.checkpoint_path is not None
approved = int(Path(worker.checkpoint_path).read_text()) if worker.checkpoint_path else worker.checkpoint or 0
while worker.state != "end":
    if not is_large:
        worker.at_border(lambda: approved)  # noqa: B023
    elif worker.border():
        file = Path(os.environ["COMPAT_DIR"]) / f"clerk-{worker.session}-{worker.incarnation}-{approved}"
        file.write_text(str(approved))
        worker.save_checkpoint_file(file)
    message = worker.receive()
    if message.label == "close":
        break
    approved += 1
    assert message.payload["sale"] == approved
    is_large = message.payload["large"]
    worker.send("shop", "approve", "clerk")
