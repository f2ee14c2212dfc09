from app import app

import rekindle.testing

REFUND = ("customer", "say", "Order A-1 arrived broken")
LEAVE = ("customer", "leave")


def test_a_refund_follows_a_check_and_an_approval_and_happens_once():
    report = rekindle.testing.simulate(app, signals=[REFUND, ("manager", "approve"), REFUND, LEAVE], crash="assistant")
    labels = [label for _, _, label in report.messages]
    assert labels[:8] == ["say", "check", "eligible", "refund", "review", "approve", "refunded", "answer"]
    assert "".join(report.streams["assistant"]) == "Your refund is on its way.I cannot refund that order."


def test_the_manager_can_reject_a_refund():
    report = rekindle.testing.simulate(app, signals=[REFUND, ("manager", "reject"), LEAVE])
    assert "".join(report.streams["assistant"]) == "I cannot refund that order."
