"""Run these with `pytest`. With `strict_mocks`, a step that you add runs only if `steps=` names it."""

import rekindle.testing
from app import app


def test_every_text_is_counted_once_whichever_role_crashes():
    totals = rekindle.testing.run(app, ["a b", "c", "d e f"], crash="everywhere", strict_mocks=True)
    assert totals == {"texts": 3, "words": 6, "failed": 0}


def test_an_empty_input_completes():
    assert rekindle.testing.run(app, [], strict_mocks=True) == {"texts": 0, "words": 0, "failed": 0}
