#!/usr/bin/env python3
"""Takes the orders in, one at a time, and closes the shop after the last one."""

import os
import random

from rekindle_worker import DONE, Role

ORDERS = int(os.environ.get("ORDERS", "100"))
PRICES = {"book": 12, "lamp": 40, "chair": 95}


def order(number: int) -> dict[str, object]:
    """Order `number`, the same whenever it is asked for: it may be sent again after a crash."""
    chance = random.Random(number)
    item = chance.choice(sorted(PRICES))
    count = chance.randint(1, 4)
    return {"number": number, "item": item, "count": count, "price": count * PRICES[item]}


class Gateway(Role):
    state = {"orders": 0, "confirmed": 0, "refused": 0, "asked": False}

    def round(self) -> object:
        if self.state["orders"] == ORDERS:
            self.log(f"{ORDERS} orders: {self.state['confirmed']} confirmed, {self.state['refused']} refused")
            self.send("matcher", "close")
            return DONE
        wanted = order(self.state["orders"] + 1)
        # Who wants many of something asks first whether there are any.
        if wanted["count"] == 4 and not self.state["asked"]:
            self.send("matcher", "ask", wanted)
            self.receive("matcher")
            self.state["asked"] = True
            return None
        self.state.update(orders=wanted["number"], asked=False)
        self.send("matcher", "order", wanted)
        self.state[self.receive("ledger").label] += 1
        return None


if __name__ == "__main__":
    Gateway.play()
