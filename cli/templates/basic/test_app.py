"""Run these with `pytest`. Each crashes every role at every event, and compares the results."""

from unittest.mock import Mock

import rekindle.testing
from app import CardDeclined, Order, app


def run(order, charge):
    """With `strict_mocks`, a step that has no mock fails the test instead of running."""
    return rekindle.testing.run(app, order, steps={"charge": charge}, strict_mocks=True, crash="everywhere")


def test_the_card_is_charged():
    assert run(Order("book", 42), Mock(return_value="paid 42")) == "book: paid 42"


def test_a_large_order_is_declined():
    assert run(Order("piano", 5000), Mock(side_effect=CardDeclined("over the limit"))) == "piano: declined"
