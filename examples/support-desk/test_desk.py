import function
import httpx
import pytest
import roles
import steps
from providers import mails, providers, refunds

from rekindle.testing import Send, Signal, run

ACME = {"tenant": "acme"}


@pytest.fixture(autouse=True)
def stand_ins(monkeypatch):
    mails.clear()
    refunds.clear()
    monkeypatch.setattr(steps, "http", httpx.AsyncClient(base_url="http://providers", transport=httpx.ASGITransport(providers)))


@pytest.fixture(params=["function", "roles"])
def handle_ticket(request):
    """Returns the mails of a ticket. The manager decides after 36 hours, or never."""

    def handle_ticket(text, is_approved=None, **options):
        if request.param == "function":
            target, answer = function.ticket, Send("callback", is_approved, after="36h")
        else:
            target, answer = roles.app, Signal("manager", "approved" if is_approved else "rejected", after="36h")
        run(target, text, labels=ACME, signals=[] if is_approved is None else [answer], **options)
        return [(mail["to"], mail["body"]) for mail in mails]

    return handle_ticket


def test_a_question_needs_no_billing(handle_ticket):
    assert handle_ticket("late parcel") == [("customer@acme", "Sorry about that: late parcel (no refund)")]


def test_a_small_refund_is_paid_through_crashes(handle_ticket):
    assert handle_ticket("refund 9", crash="everywhere")[-1] == ("customer@acme", "Sorry about that: refund 9 (refunded 900 cents)")
    assert set(refunds.values()) == {900}


@pytest.mark.parametrize(("is_approved", "outcome"), [(True, "refunded 9900 cents"), (False, "rejected"), (None, "expired")])
def test_a_large_refund_needs_the_manager(handle_ticket, is_approved, outcome):
    (to, link), reminder, answer = handle_ticket("refund 99", is_approved)
    assert (to, reminder) == ("manager@acme", ("manager@acme", f"Reminder: {link}"))
    assert answer == ("customer@acme", f"Sorry about that: refund 99 ({outcome})")
    assert list(refunds.values()) == [9900] * bool(is_approved)
