#!/usr/bin/env python3
"""Tells customers how their orders ended."""

from typing import Any

from outside import Outside
from rekindle_worker import DONE, Role, Worker, on


class Mailer(Role):
    def __init__(self, worker: Worker) -> None:
        super().__init__(worker)
        self.service = Outside(worker, "mail")

    @on("confirmed", from_="ledger")
    @on("refused", from_="ledger")
    def tell(self, order: dict[str, Any]) -> None:
        self.service.once(order, lambda: self.message.label)

    @on("close", from_="ledger")
    def close(self) -> object:
        return DONE


if __name__ == "__main__":
    Mailer.play()
