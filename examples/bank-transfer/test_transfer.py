import sqlite3
from contextlib import closing

import pytest
from transfer import Transfer, app

import rekindle
from rekindle.testing import run


def bookings(bank):
    with closing(sqlite3.connect(bank)) as database:
        return database.execute("SELECT amount, balance FROM log ORDER BY rowid").fetchall()


def test_the_money_moves_once(tmp_path):
    assert run(app, Transfer(str(tmp_path), "checking", "savings", 30), crash="everywhere") == [70, 130]
    assert (bookings(tmp_path / "source.db"), bookings(tmp_path / "target.db")) == ([(-30, 70)], [(30, 130)])


def test_a_failed_credit_is_compensated_once(tmp_path):
    with pytest.raises(rekindle.SessionFailed, match="no account `pension`"):
        run(app, Transfer(str(tmp_path), "checking", "pension", 30), crash="everywhere")
    assert bookings(tmp_path / "source.db") == [(-30, 70), (30, 100)]


def test_an_uncovered_amount_is_refused(tmp_path):
    with pytest.raises(rekindle.SessionFailed, match="does not cover 101"):
        run(app, Transfer(str(tmp_path), "checking", "savings", 101), crash="everywhere")
