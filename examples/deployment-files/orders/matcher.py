#!/usr/bin/env python3
"""Takes what is ordered from the shelves, and puts it back if it is not paid for."""

import os
from typing import Any

from rekindle_worker import DONE, Role, on

STOCK = int(os.environ.get("ORDERS_STOCK", "70"))


class Matcher(Role):
    state = {"book": STOCK, "lamp": STOCK, "chair": STOCK}

    @on("order", from_="gateway")
    def order(self, order: dict[str, Any]) -> None:
        if self.state[order["item"]] < order["count"]:
            self.send("payment", "sold_out", order)
        else:
            self.state[order["item"]] -= order["count"]
            self.send("payment", "reserved", order)

    @on("ask", from_="gateway")
    def ask(self, order: dict[str, Any]) -> None:
        self.send("gateway", "left", self.state[order["item"]])

    @on("paid", from_="payment")
    def paid(self) -> None:
        pass

    @on("declined", from_="payment")
    def declined(self, order: dict[str, Any]) -> None:
        self.state[order["item"]] += order["count"]

    @on("close", from_="gateway")
    def close(self) -> object:
        self.send("payment", "close")
        return DONE


if __name__ == "__main__":
    Matcher.play()
