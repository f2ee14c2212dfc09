"""Run these with `pytest`. They skip time, and `crash="everywhere"` also crashes the workflow at every event."""

import rekindle.testing
from app import Order, charge, checkout

PIANO = Order("piano", 5000)


def run(order, **options):
    """With `strict_mocks`, a step that has no mock fails the test instead of running."""
    steps = {charge: lambda order: f"paid {order.amount} in the test"}
    return rekindle.testing.run(checkout, order, steps=steps, strict_mocks=True, crash="everywhere", **options)


def test_the_card_is_charged():
    assert run(Order("book", 42)) == "book: paid 42 in the test"


def test_a_large_order_is_charged_after_its_approval():
    assert run(PIANO, signals={"approve": True}) == "piano: paid 5000 in the test"


def test_a_large_order_is_declined_after_a_day_without_approval():
    assert run(PIANO) == "piano: declined"
