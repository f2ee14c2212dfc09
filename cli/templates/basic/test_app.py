"""Run these with `pytest`. Each crashes every role at every event, and compares the results."""

import rekindle.testing
from app import Order, app


def test_the_card_is_charged():
    assert rekindle.testing.run(app, Order("book", 42), crash="everywhere") == "book: paid 42"


def test_a_large_order_is_declined():
    assert rekindle.testing.run(app, Order("piano", 5000), crash="everywhere") == "piano: declined"
