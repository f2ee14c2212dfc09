"""JSON-lines workers for the protocol `Orders`. Each appends its effects to the file in `EFFECTS`."""

import os
import signal
import sys
import threading
import time
from pathlib import Path

from rekindle_worker import DONE, OutcomeUnknown, Role, Stopped, Worker, on
from rekindle_worker.undoing import Undone

EFFECTS = Path(os.environ.get("EFFECTS", "effects"))


def note(text: str) -> str:
    with EFFECTS.open("a") as effects:
        print(text, file=effects)
    return text


def die_once(name: str) -> None:
    marker = EFFECTS.with_name(name)
    if not marker.exists():
        marker.touch()
        os.kill(os.getpid(), signal.SIGKILL)


def shop(worker: Worker) -> None:
    """Sends the orders in `ORDERS`. With `AGAIN`, it dies at the end, and then sends those."""
    again = os.environ.get("AGAIN")
    for order in (again if again and worker.incarnation > 1 else os.environ.get("ORDERS", "1 2 3")).split():
        worker.send("bank", "charge", order)
        worker.receive()
    if again:
        die_once("shop died")
    worker.send("bank", "stop")


class Bank(Role):
    @on("charge")
    def charge(self, order: str) -> None:
        self.undoable(f"charge-{order}", lambda: note(f"+{order}"), about=order, unknown=lambda: "found")
        if order == os.environ.get("FATAL"):
            die_once("bank died")
        self.send("shop", "paid")

    @on("stop")
    def stop(self) -> object:
        return DONE

    def undo(self, step: Undone) -> None:
        note(f"-{step.about}")


def undoing(worker: Worker) -> None:
    Bank.play(worker)


def undoing_quietly(worker: Worker) -> None:
    """Sends no `abandon` line, like the Rust library."""
    worker._tracks_steps = False
    Bank.play(worker)


def catching(worker: Worker) -> None:
    """Continues after a step has raised an error, and dies in a later round."""

    def fail() -> None:
        note("tried")
        raise OSError

    while (message := worker.receive()).label == "charge":
        try:
            worker.step("charge", fail)
        except (OSError, OutcomeUnknown) as error:
            worker.log(type(error).__name__)
        if message.payload == "2":
            die_once("bank died")
        worker.send("shop", "paid")
    worker.output(worker.step("charge", fail, unknown=lambda: "looked up"))


def threaded(worker: Worker) -> None:
    """Runs two steps at once, each of which ends only after the other has begun."""
    both = threading.Barrier(2)

    def charge(key: str) -> None:
        worker.step(key, lambda: [both.wait(), note(key)])

    while (message := worker.receive()).label == "charge":
        threads = [threading.Thread(target=charge, args=[half + message.payload]) for half in "ab"]
        for thread in threads:
            thread.start()
        for thread in threads:
            thread.join()
        if message.payload == "2":
            die_once("bank died")
        worker.send("shop", "paid")


def saving(worker: Worker) -> None:
    """Notes where each process starts, and dies after its last answer."""
    count = worker.checkpoint or 0
    note(f"{worker.mode.value} {worker.base} {count} {worker.state} {','.join(worker.next)}")
    while True:
        worker.at_border(lambda count=count: count)
        if worker.receive().label == "stop":
            return
        count += 1
        if count == 5:
            die_once("bank died")
        worker.send("shop", "paid")


def silent(worker: Worker) -> None:
    """Sends no `border` line."""
    note(str(worker.base))
    while (message := worker.receive()).label == "charge":
        if message.payload == "3":
            die_once("bank died")
        worker.send("shop", "paid")


def patient(worker: Worker) -> None:
    """Waits inside a step until it is stopped."""
    worker.publish({"left": worker.time_left()})
    try:
        worker.step("wait", lambda: [note("waiting"), time.sleep(3600)])
    except Stopped:
        note("stopped")


if __name__ == "__main__":
    globals()[sys.argv[1]](Worker.start())
