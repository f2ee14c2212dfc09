"""Run these with `pytest`. They skip time, and `crash="everywhere"` also crashes the workflow at every event."""

import rekindle.testing
from app import Order, charge, checkout

PIANO = Order("piano", 5000)


def test_the_card_is_charged():
    assert rekindle.testing.run(checkout, Order("book", 42), crash="everywhere") == "book: paid 42"


def test_a_large_order_is_charged_after_its_approval():
    steps = {charge: lambda order: "paid in the test"}
    assert rekindle.testing.run(checkout, PIANO, signals={"approve": True}, steps=steps) == "piano: paid in the test"


def test_a_large_order_is_declined_after_a_day_without_approval():
    assert rekindle.testing.run(checkout, PIANO, crash="everywhere") == "piano: declined"
