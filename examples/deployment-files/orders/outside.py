"""The world outside: a bank and a mail service, which cannot be rolled back.

After a crash a worker repeats what it did since it last saved its state. So it has things done outside in *steps*: Rekindle
remembers what came of each, and a step that comes again does nothing. All that is done goes to one log, `effects.jsonl`, which
`audit.py` reads.
"""

import json
import os
import time
from pathlib import Path
from typing import Any, Callable, Optional

from rekindle_worker import Worker

FOLDER = Path(os.environ.get("ORDERS_RESULTS", "results"))


def name(worker: Worker) -> str:
    """The session for ever: the name alone may be given again."""
    return f"{worker.session}.{worker.generation}"


class Outside:
    """A service outside."""

    def __init__(self, worker: Worker, effect: str) -> None:
        FOLDER.mkdir(exist_ok=True)
        self.worker, self.effect = worker, effect
        self.who = {"session": name(worker), "role": worker.role, "incarnation": worker.incarnation}
        # Appended to with one write for each line: whoever is killed leaves whole lines.
        self.log = open(FOLDER / "effects.jsonl", "ab", buffering=0)
        self.note({"effect": "start"})

    def once(self, order: dict[str, Any], decide: Callable[[], str]) -> str:
        """Has the service do something for an order, once, and gives its answer."""

        def request() -> str:
            answer = decide()
            order_in_short = {"number": order["number"], "price": order["price"]}
            self.note({"effect": self.effect, "answer": answer, **order_in_short})
            return answer

        def find_out() -> str:
            return self.find(order["number"]) or request()

        answer: str = self.worker.step(f"{self.effect}-{order['number']}", request, unknown=find_out)
        return answer

    def find(self, number: int) -> Optional[str]:
        """What the service did for an order, if an earlier process asked for it and died before it could say so."""
        self.note({"effect": "look up"})
        wanted = (self.who["session"], self.effect, number)
        for line in (FOLDER / "effects.jsonl").read_bytes().splitlines():
            entry = json.loads(line)
            if (entry["session"], entry["effect"], entry.get("number")) == wanted:
                return str(entry["answer"])
        return None

    def note(self, entry: dict[str, Any]) -> None:
        self.log.write(json.dumps({"time": time.monotonic_ns(), **self.who, **entry}).encode() + b"\n")
