"""Small arguments are watched in a cheaper way, which must record the same changes."""

from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

import pytest

from rekindle.worker.values import mutations


@dataclass
class Payer:
    cents: int


Change = Callable[[dict[str, Any]], object]

CHANGES: dict[str, Change] = {
    "replace a value": lambda order: order.update(number=2),
    "replace a value by an equal one of another type": lambda order: order.update(number=True),
    "rename the last key": lambda order: order.update(shipped=order.pop("done")),
    "reorder keys": lambda order: order.update(number=order.pop("number")),
    "move an item to the next list": lambda order: order["done"].append(order["open"].pop()),
    "change a nested dict": lambda order: order["open"][0].update(count=3),
    "set an attribute": lambda order: setattr(order["payer"], "cents", 5),
    "replace the attributes": lambda order: setattr(order["payer"], "__dict__", {"cents": 5}),
    "clear": lambda order: order.clear(),
}


@pytest.mark.parametrize("change", CHANGES.values(), ids=list(CHANGES))
def test_both_watches_record_the_same_change(change: Change) -> None:
    order = {"number": 1, "payer": Payer(0), "notes": {}, "open": [{"count": 2}, "tea"], "done": []}
    roots = (change, None, "stock", order)
    small, general = mutations.watch(roots, [], change), mutations.Watch(roots, {}, change)
    assert isinstance(small, mutations.SmallWatch)
    assert small.changes(False) == []
    change(order)
    assert small.changes(False) == general.changes(False) != []
