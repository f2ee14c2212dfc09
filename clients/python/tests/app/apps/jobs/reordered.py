"""JSON-lines workers for the protocol `Orders`. `shop` dies once, and then sends the orders in `AGAIN`."""

import os
import signal
import sys

from rekindle_worker import Worker


def shop(worker: Worker) -> None:
    for order in (os.environ["AGAIN"] if worker.incarnation > 1 else "1 2 3").split():
        worker.send("bank", "charge", order)
        worker.receive()
    if worker.incarnation == 1:
        os.kill(os.getpid(), signal.SIGKILL)
    worker.send("bank", "stop")


def bank(worker: Worker) -> None:
    def charge() -> None:
        with open("effects", "a") as effects:
            print(message.payload, file=effects)

    while (message := worker.receive()).label == "charge":
        worker.step(f"charge-{message.payload}", charge)
        worker.send("shop", "paid")
        worker.border()


if __name__ == "__main__":
    globals()[sys.argv[1]](Worker.start())
