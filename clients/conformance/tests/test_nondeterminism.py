"""A nondeterministic role takes its dependant back. ../README.md describes the app."""

import pytest
from suites import LANGUAGES, Session, result


@pytest.mark.parametrize("sdk", ["typescript", "rust"])
def test_a_rollback_compensates_one_step_and_keeps_the_outcome_of_another(cluster, sdk, tmp_path):
    session = Session(cluster, LANGUAGES[sdk].format("rollbacks"), tmp_path)
    draws = result(session.start("draws"))

    effects = [line.split() for line in session.effects()]
    kinds = ["reserve", "mail", "reserve", "mail", "release", "reserve", "reserve", "mail"]
    assert [effect[0] for effect in effects] == kinds
    reserved = [effect[1:] for effect in effects if effect[0] == "reserve"]
    assert reserved[1][0] == effects[4][1]
    assert [int(draw) for draw, _ in reserved[:1] + reserved[2:]] == draws
    assert len({key for _, key in reserved}) == 4
