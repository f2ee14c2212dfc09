#!/usr/bin/env python3
"""Charges for what is reserved, if the customer's bank agrees."""

import os
import random
from typing import Any

from outside import Outside
from rekindle_worker import DONE, Role, Worker, on


SEED = os.environ.get("ORDERS_SEED")
# Where there is a manager, orders of this price and more are for them to decide.
LARGE = int(os.environ.get("ORDERS_LARGE", "0"))


def decide(order: dict[str, Any]) -> str:
    """What the bank says. Without a seed nobody can tell beforehand: after a crash the same answer is needed."""
    chance = random.Random(f"{SEED}/{order['number']}" if SEED else None)
    return chance.choice(["paid"] * 9 + ["declined"])


class Payment(Role):
    def __init__(self, worker: Worker) -> None:
        super().__init__(worker)
        self.bank = Outside(worker, "charge")

    @on("reserved", from_="matcher")
    def reserved(self, order: dict[str, Any]) -> None:
        if "manager" in self.worker.roles and order["price"] >= LARGE and not self.approved(order):
            answer = "declined"
        else:
            answer = self.bank.once(order, lambda: decide(order))
        self.send("matcher", answer, order)
        self.send("ledger", answer, order)

    def approved(self, order: dict[str, Any]) -> bool:
        """Whether the manager agrees. That may take days."""
        self.send("manager", "large", order)
        return self.receive("manager").label == "approve"

    @on("sold_out", from_="matcher")
    def sold_out(self, order: dict[str, Any]) -> None:
        self.send("ledger", "sold_out", order)

    @on("close", from_="matcher")
    def close(self) -> object:
        self.send("ledger", "close")
        if "manager" in self.worker.roles:
            self.send("manager", "close")
        return DONE


if __name__ == "__main__":
    Payment.play()
