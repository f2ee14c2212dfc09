"""The shop's tests, which need none of the bank's code: `pytest shop`."""

from shop import Order, app

from rekindle import testing

BOOK = Order("book", 990)
BANK = {"bank": {"captured": lambda received: f"paid {received[0].payload}"}}


def test_a_declined_order_is_not_shipped() -> None:
    report = testing.simulate(app, BOOK, play=BANK, choices={"bank": "declined"})
    assert report.result == "declined"
    assert ("shop", "warehouse", "skip") in report.messages


def test_each_answer_of_the_bank_survives_each_crash() -> None:
    report = testing.simulate(app, BOOK, play=BANK, explore=True, crash="everywhere")
    assert {run.result for run in report.runs} == {"sent book, paid 990", "declined"}
    assert report.untaken_branches == report.unexplored == []
