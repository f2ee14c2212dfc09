"""JSON-lines workers for the protocols `Score` and `Pay`."""

import os
import signal
import sys
from pathlib import Path

from rekindle_worker import Worker

POISON = 4


def reader(worker):
    size = int(os.environ["REKINDLE_SIZE_worker"])
    state = worker.checkpoint or {"next": 0, "free": [f"worker[{i + 1}]" for i in range(size)], "active": size}
    while True:
        worker.at_border(lambda: state)
        while state["free"]:
            if state["next"] < int(os.environ["ITEMS"]):
                worker.send(state["free"].pop(), "item", state["next"])
                state["next"] += 1
            else:
                worker.send(state["free"].pop(), "stop")
                state["active"] -= 1
        if not state["active"]:
            return
        state["free"].append(worker.receive().from_)


def member(worker):
    while True:
        worker.border()
        item = worker.receive("reader")
        if item.label == "stop":
            return worker.send("writer", "stop")
        if item.payload == POISON:
            sys.exit("poison")
        worker.step("note", lambda number=item.payload: note(number))
        worker.send("writer", "row", item.payload)
        worker.send("reader", "ready")


def note(item):
    with open("effects", "a") as effects:
        effects.write(f"{item}\n")


def writer(worker):
    state = worker.checkpoint or {"rows": [], "dead": [], "active": int(os.environ["REKINDLE_SIZE_worker"])}
    if worker.incarnation > 1:
        print(f"resumes with {len(state['rows'])} rows", file=sys.stderr)
    while state["active"]:
        worker.at_border(lambda: state)
        message = worker.receive()
        if message.label == "row":
            state["rows"].append(message.payload)
        elif message.label == "failed":
            state["dead"].append([message.payload["message"]["payload"], message.payload["attempts"]])
        else:
            state["active"] -= 1
        if len(state["rows"]) == 30 and not Path("killed").exists():
            Path("killed").touch()
            os.kill(os.getpid(), signal.SIGKILL)
    worker.output([sorted(state["rows"]), state["dead"]])


def shop(worker):
    worker.send("bank", "skip")
    worker.send("manager", "review", 7)
    worker.output(worker.receive("manager").label)


def bank(worker):
    worker.receive("shop")


if __name__ == "__main__":
    globals()[sys.argv[1]](Worker.start())
