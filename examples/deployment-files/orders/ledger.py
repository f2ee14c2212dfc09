#!/usr/bin/env python3
"""Books every order in a database, and tells the customer's side how it ended."""

import sqlite3
from typing import Any

from outside import FOLDER, Outside, name
from rekindle_worker import DONE, Role, Worker, on


class Ledger(Role):
    state = {"turnover": 0}

    def __init__(self, worker: Worker) -> None:
        super().__init__(worker)
        self.session = name(worker)
        self.outside = Outside(worker, "book")
        self.database = sqlite3.connect(FOLDER / "ledger.sqlite")
        columns = "session TEXT, number INTEGER, outcome TEXT, price INTEGER, PRIMARY KEY (session, number)"
        self.database.execute(f"CREATE TABLE IF NOT EXISTS orders ({columns})")

    def book(self, order: dict[str, Any], outcome: str) -> None:
        """Books an order, and tells the others. That does no harm if it is done twice, so it needs no step."""
        self.outside.note({"effect": "book"})
        with self.database:
            row = (self.session, order["number"], outcome, order["price"])
            self.database.execute("INSERT OR IGNORE INTO orders VALUES (?, ?, ?, ?)", row)
        self.send("mailer", outcome, order)
        self.send("gateway", outcome, order)

    @on("paid", from_="payment")
    def paid(self, order: dict[str, Any]) -> None:
        self.state["turnover"] += order["price"]
        self.book(order, "confirmed")

    @on("declined", from_="payment")
    @on("sold_out", from_="payment")
    def refused(self, order: dict[str, Any]) -> None:
        self.book(order, "refused")

    @on("close", from_="payment")
    def close(self) -> object:
        query = "SELECT TOTAL(price) FROM orders WHERE session = ? AND outcome = 'confirmed'"
        (booked,) = self.database.execute(query, (self.session,)).fetchone()
        if booked != self.state["turnover"]:
            raise ValueError(f"the turnover is {self.state['turnover']}, and {booked} is booked")
        self.send("mailer", "close")
        return DONE


if __name__ == "__main__":
    Ledger.play()
