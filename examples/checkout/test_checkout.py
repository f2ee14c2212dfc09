from decimal import Decimal

import rekindle.testing
from checkout import Order, app


def test_the_card_is_charged():
    receipt = rekindle.testing.run(app, Order(17, Decimal("9.90")), crash="everywhere")
    assert (receipt.order, receipt.amount) == (17, Decimal("9.90"))


def test_a_large_order_is_declined():
    assert rekindle.testing.run(app, Order(18, Decimal(5000)), crash="everywhere") is None
