import pytest
import services
from saga import app

import rekindle
from rekindle.testing import run

SMALL = {"item": "lamp", "amount": "40", "address": "1 Quay Street"}
LARGE = SMALL | {"amount": "900"}


@pytest.fixture(autouse=True)
def ledger(tmp_path, monkeypatch):
    monkeypatch.setenv("LEDGER", str(tmp_path / "ledger.db"))


def test_a_small_order_needs_no_approval():
    assert run(app, SMALL, crash="everywhere").tracking
    assert services.actions() == ["reserve", "charge", "ship"]


def test_an_approved_order_ships():
    assert run(app, LARGE, crash="everywhere", signals=[("manager", "approve")]).tracking
    assert services.actions() == ["reserve", "charge", "ship"]


def test_a_rejected_order_releases_its_stock():
    with pytest.raises(rekindle.SessionFailed, match="rejected: suspicious"):
        run(app, LARGE, crash="everywhere", signals=[("manager", "reject", "suspicious")])
    assert services.actions() == ["reserve", "release"]


def test_an_order_without_a_decision_times_out():
    with pytest.raises(rekindle.SessionTimedOut):
        run(app, LARGE, crash="everywhere")
    assert services.actions() == ["reserve", "release"]


def test_an_undeliverable_order_is_undone_in_reverse_order():
    with pytest.raises(rekindle.SessionFailed, match="empty address"):
        run(app, SMALL | {"address": ""}, crash="everywhere")
    assert services.actions() == ["reserve", "charge", "refund", "release"]
