"""A library for Rekindle workers in Python.

A worker plays one role of a session. The local supervisor starts it and talks to it in lines of JSON over standard input
and output. This package needs nothing but Python 3.9.

The short way, with a state that survives crashes::

    from rekindle_worker import DONE, Role, on

    class Shop(Role):
        state = {"sold": 0}

        @on("order", from_="A")
        def order(self, items):
            self.state["sold"] += items
            self.send("A", "price", 3 * items)

        @on("bye", from_="A")
        def bye(self):
            return DONE

    if __name__ == "__main__":
        Shop.play()

The long way, for workers that do not come in rounds: `Worker.start()`, and then `send`, `receive` and `at_border`.
`rekindle_worker.testing` plays the supervisor in a program's own tests.
"""

from .errors import BadLine, ConversionWarning, Misuse, NotSendable, OutcomeUnknown, Stopped, TooLarge, WorkerError
from .lines import CHECKPOINT_LIMIT, LINE_LIMIT, OUTPUT_LIMIT, RESULT_LIMIT
from .role import DONE, Role, on
from .undoing import Undoing, Undone
from .worker import Limits, Message, Mode, Worker

__all__ = [
    "CHECKPOINT_LIMIT",
    "DONE",
    "LINE_LIMIT",
    "OUTPUT_LIMIT",
    "RESULT_LIMIT",
    "BadLine",
    "ConversionWarning",
    "Limits",
    "Message",
    "Misuse",
    "Mode",
    "NotSendable",
    "OutcomeUnknown",
    "Role",
    "Stopped",
    "TooLarge",
    "Undoing",
    "Undone",
    "Worker",
    "WorkerError",
    "on",
]
