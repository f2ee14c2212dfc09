"""Finds violations of flow control in the calls that the provider has received."""

import math
from collections import defaultdict
from collections.abc import Iterable
from pathlib import Path
from typing import NamedTuple


class Call(NamedTuple):
    kind: str
    customer: int
    number: int
    time: float


def read_calls(ledger: Path) -> list[Call]:
    """Returns the calls in the order of their arrival."""
    lines = map(str.split, ledger.read_text().splitlines())
    return [Call(kind, int(customer), int(number), float(time)) for kind, customer, number, time in lines]


def disordered(calls: Iterable[Call], customers: int, orders: int) -> list[int]:
    """Returns the customers whose orders were not each charged and shipped, one after the other, in start order.

    A crash may repeat a call, but only before the customer's next call.
    """
    seen: dict[int, list[tuple[str, int]]] = defaultdict(list)
    for call in calls:
        if seen[call.customer][-1:] != [(call.kind, call.number)]:
            seen[call.customer].append((call.kind, call.number))
    expected = [(kind, number) for number in range(orders) for kind in ("charge", "ship")]
    return [customer for customer in range(customers) if seen[customer] != expected]


def largest_burst(times: Iterable[float], rate: float) -> float:
    """Returns the most by which the calls of any period exceed what the rate alone allows in it."""
    largest, lowest = 0.0, math.inf
    for index, time in enumerate(sorted(times)):
        lowest = min(lowest, index - rate * time)
        largest = max(largest, index + 1 - rate * time - lowest)
    return largest
