import pytest
import review_v2
from review import app
from steps import Order

import rekindle
from rekindle.testing import run, simulate

SHORT = Order("a1", "acme", "Tea is good.")


def test_a_draft_is_revised_until_it_passes_and_then_approved(stored):
    report = simulate(app, SHORT, signals={"approver": "approve"}, crash="everywhere", max_crashes=6)
    assert report.result == {"approved": True, "rounds": 2, "text": "Tea is good. Here is more."}
    assert [output["scores"] for output in report.outputs["editor"]] == [[2, 3, 4], [5, 6, 7]]
    assert stored("ledger", "a1") == ["500"] and len(stored("mail", "a1")) == 1


def test_a_draft_that_never_passes_goes_to_the_approver_after_three_rounds(stored):
    assert run(app, Order("a1", "acme", "Tea always helps."), signals={"approver": "approve"})["rounds"] == 3


@pytest.mark.parametrize("signals", [{"approver": "reject"}, {}], ids=["rejected", "expired"])
def test_without_an_approval_the_customer_gets_a_refund(stored, signals):
    assert run(app, SHORT, signals=signals)["approved"] is False
    assert stored("ledger", "a1") == ["-500", "500"]


def test_a_cancellation_refunds_once(stored):
    with pytest.raises(rekindle.SessionCancelled):
        run(app, SHORT, cancel_after="1d")
    assert stored("ledger", "a1") == ["-500", "500"]


@pytest.mark.parametrize(("off", "verb"), [([], "expect"), (["legal"], "guarantee")])
def test_the_second_release_asks_legal_unless_the_session_has_passed_the_patch(stored, off, verb):
    order = Order("a1", "acme", "We guarantee that you will like this tea.")
    result = run(review_v2.app, order, signals={"approver": "approve"}, patches_off=off)
    assert result["text"] == f"We {verb} that you will like this tea."
